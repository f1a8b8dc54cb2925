"""Collect the errors and warnings about a file, each with its line."""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence

from attrs import frozen

from meshswarm.errors import Invalid
from meshswarm.formats.toml_schema import oddities
from meshswarm.formats.wording import first_few

MAX_TOLD = 100
"""The number of kinds of errors, or of warnings, that are listed. The others are counted."""

MAX_LINES = 50
"""The number of lines that are listed for one kind of error. The others are counted."""

_PART = re.compile(r"[^.\[\]]+|[.\[\]]")


class Unfit(Exception):
    """A single value is wrong. The message becomes an error at the place of the value."""


class NotRunnable(Unfit):
    """A value that Compose reads, but that cannot be run here.

    Deploys refuse it. `compose config`, which only reads, prints it with a warning.
    """


@frozen(order=True)
class Fault:
    """An error in a file."""

    line: int
    """The line from 1, or 0 for the file as a whole."""
    path: str
    message: str
    is_cause: bool = False
    """Whether other errors may result from this one, as from a misspelt key."""


def told_together(file: str, faults: Iterable[Fault]) -> list[str]:
    """Return a line for each kind of error: `FILE:LINE, LINE: PATH: MESSAGE`, by first place.

    Errors with the same message for the same key are of one kind. `*` marks the parts in which
    their paths differ.
    """
    kinds: dict[tuple[str, int, str], list[Fault]] = defaultdict(list)
    for fault in sorted(faults):
        parts = _PART.findall(fault.path)
        key = "" if fault.path.endswith("]") else "".join(parts[-1:])
        kinds[fault.message, len(parts), key].append(fault)
    return [_line(file, alike) for alike in kinds.values()]


def _line(file: str, alike: Sequence[Fault]) -> str:
    first = alike[0]
    lines = [str(line) for line in dict.fromkeys(fault.line for fault in alike) if line]
    place = f"{file}:{first_few(lines, MAX_LINES)}" if lines else file
    columns = zip(*(_PART.findall(fault.path) for fault in alike), strict=True)
    path = "".join(parts[0] if len(set(parts)) == 1 else "*" for parts in columns)
    return ": ".join(part for part in (place, path, first.message) if part)


class Report:
    """Collects the errors and warnings about the files of one deploy."""

    def __init__(self, file: str, *, is_for_run: bool = True) -> None:
        """Create an empty report. With `is_for_run`, a value that cannot be run is an error.

        Without it, the files are only read, and advice about running them is left out.
        """
        self.file = file
        self._is_for_run = is_for_run
        self._faults: dict[str, set[Fault]] = {file: set()}
        self._warnings: dict[tuple[str, str], list[Fault]] = {}
        """The warnings by message and file, so that each message is shown once a file."""
        self._unset: dict[str, set[Fault]] = defaultdict(set)
        self._texts: dict[str, str] = {}
        """The text of each file, which is searched for invisible causes if the file has errors."""

    def note_text(self, file: str, text: str) -> None:
        """Remember the text of a file."""
        self._texts[file] = text

    def fault(
        self,
        line: int,
        path: str,
        message: str,
        *,
        file: str | None = None,
        is_cause: bool = False,
    ) -> None:
        """Report an error. `file` names the file if it is not the main one."""
        fault = Fault(line, path, message, is_cause or not path)
        self._faults.setdefault(file or self.file, set()).add(fault)

    def cannot_run(self, line: int, path: str, message: str, *, file: str | None = None) -> None:
        """Report a value that Compose reads, but that cannot be run here."""
        if self._is_for_run:
            self.fault(line, path, message, file=file)
        else:
            self._warn(Fault(line, path, f"`meshswarm up` refuses this: {message}"), file)

    def not_in_compose(
        self, line: int, path: str, message: str, *, file: str | None = None
    ) -> None:
        """Report a value that can be run, but that Compose refuses."""
        if self._is_for_run:
            self._warn(Fault(line, path, f"`docker compose` refuses this: {message}"), file)
        else:
            self.fault(line, path, message, file=file)

    @property
    def is_for_run(self) -> bool:
        """Return whether the files are read to be run, not only to be printed."""
        return self._is_for_run

    def warn(self, line: int, path: str, message: str, *, file: str | None = None) -> None:
        """Report something that works, but maybe not as the author expects."""
        if self._is_for_run:
            self._warn(Fault(line, path, message), file)

    def warn_unset(self, name: str, line: int, *, file: str | None = None) -> None:
        """Report an unset variable."""
        message = f"the variable {name} is not set"
        self._unset[file or self.file].add(Fault(line, "", message))
        self._warn(Fault(line, "", f"{message}; an empty string is used"), file)

    @property
    def unset(self) -> tuple[str, ...]:
        """Return a line with the places of each unset variable, for callers that refuse them."""
        lines = [line for file, found in self._unset.items() for line in told_together(file, found)]
        return tuple(lines[:MAX_TOLD])

    def _warn(self, found: Fault, file: str | None) -> None:
        self._warnings.setdefault((found.message, file or self.file), []).append(found)

    def at(self, file: str) -> FileReport:
        """Return the report of one of the files. An empty name means the main file."""
        return FileReport(self, file or self.file)

    @property
    def faults(self) -> list[tuple[str, Fault]]:
        """Return the errors with the names of their files."""
        return [(file, fault) for file, found in self._faults.items() for fault in sorted(found)]

    @property
    def lines(self) -> list[int]:
        """Return the numbers of the lines with an error or a warning, in ascending order."""
        groups = (*self._faults.values(), *self._warnings.values())
        return sorted({fault.line for group in groups for fault in group})

    @property
    def warnings(self) -> tuple[str, ...]:
        """Return a line for each kind of warning, in the order in which they were reported."""
        lines = tuple(
            line
            for (_, file), alike in self._warnings.items()
            for line in told_together(file, dict.fromkeys(alike))
        )
        if len(lines) <= MAX_TOLD:
            return lines
        return (*lines[:MAX_TOLD], f"and {len(lines) - MAX_TOLD} more warnings")

    def raise_faults(self) -> None:
        """Raise `Invalid` if there are errors: a line for each kind, likely causes first."""
        # Services that share an anchor have one error together: it is written once.
        total = sum(
            len({(fault.line, fault.message) for fault in f}) for f in self._faults.values()
        )
        if not total:
            return
        lines = [line for file in self._faults for line in self._oddities(file)]
        lines += [
            line
            for is_cause in (True, False)
            for file, faults in self._faults.items()
            for line in told_together(
                file, (fault for fault in faults if fault.is_cause is is_cause)
            )
        ]
        count = f"{total} errors" if total > 1 else "an error"
        more = [f"and {len(lines) - MAX_TOLD} more"] if len(lines) > MAX_TOLD else []
        raise Invalid(f"{self.file} has {count}", details=lines[:MAX_TOLD] + more)

    def _oddities(self, file: str) -> list[str]:
        found = oddities(self._texts.get(file, "")) if self._faults[file] else []
        return told_together(file, (Fault(line, "", message) for line, message in found))


@frozen
class FileReport:
    """The errors and warnings about one file of a deploy."""

    report: Report
    file: str

    def fault(self, line: int, path: str, message: str) -> None:
        """Report an error in this file."""
        self.report.fault(line, path, message, file=self.file)
