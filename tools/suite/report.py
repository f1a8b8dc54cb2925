"""Tables of where the time of a run went: by part, by folder and by file."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import PurePath

from tools.suite.parts import Result

SHOWN_STATES = ("idle", "iowait", "steal")

LEGEND = """\
Parts overlap. `cpu` is processor time with child processes. `idle`, `iowait` and `steal` are shares
of the whole machine meanwhile. `loop` is the processor time of a fixed loop: if it differs between
two runs, so did the speed of the machine."""


def by_part(results: Sequence[Result]) -> list[str]:
    """Return the lines of a table with a row for each part."""
    rows: list[Sequence[str]] = [("wall", "cpu", *SHOWN_STATES, "loop", "part")]
    for result in results:
        shares = (f"{result.shares[state]:.0%}" if result.shares else "-" for state in SHOWN_STATES)
        times = (clock(result.wall_s), clock(result.processor_s))
        rows.append((*times, *shares, f"{result.loop_ms:.1f}ms", result.part.name))
    return _table(rows)


def by_folder(results: Sequence[Result]) -> list[str]:
    """Return the lines of a table with a row for each folder of `tests/`."""
    return _slowest(results, "folder", lambda file: "/".join(PurePath(file).parent.parts[:2]))


def by_file(results: Sequence[Result], count: int) -> list[str]:
    """Return the lines of a table of the `count` slowest files."""
    return _slowest(results, "file", str)[: 1 + count]


def _slowest(results: Sequence[Result], title: str, name_of: Callable[[str], str]) -> list[str]:
    """A part with the least priority mostly waits for a core, so its wall time is left out."""
    walls_s, processors_s = defaultdict[str, float](float), defaultdict[str, float](float)
    for result in results:
        for file, (wall_s, processor_s) in result.files.items():
            walls_s[name_of(file)] += 0 if result.part.yields else wall_s
            processors_s[name_of(file)] += processor_s
    names = sorted(walls_s, key=lambda name: -max(walls_s[name], processors_s[name]))
    rows = [
        (clock(walls_s[name]) if walls_s[name] else "-", clock(processors_s[name]), name)
        for name in names
    ]
    return _table([("wall", "cpu", title), *rows])


def clock(seconds: float) -> str:
    """Return a duration as minutes and seconds, such as `12:05`."""
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def _table(rows: Sequence[Sequence[str]]) -> list[str]:
    return ["".join(f"{cell:>8}" for cell in row[:-1]) + f"  {row[-1]}" for row in rows]
