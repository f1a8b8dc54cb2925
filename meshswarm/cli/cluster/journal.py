"""`meshswarm journal`: check a manager's log on its disk, without its node."""

from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.formats.wording import count, size
from meshswarm.reports.plain import plain
lazy from meshswarm.cluster.journal.check import Report, inspect

app = typer.Typer(no_args_is_help=True, help="Check a manager's log on this host's disk.")


@app.callback()
def journal() -> None:
    """Check a manager's log on this host's disk."""


@app.command("check")
def check(
    ctx: typer.Context,
    directory: Annotated[
        Path,
        typer.Argument(
            metavar="DIR", help="The data directory of the manager, or the folder `raft` in it."
        ),
    ],
    output: Output = None,
) -> None:
    """Check a manager's log for damage, and say what to do.

    The command changes nothing, and the node may run meanwhile. The exit code is 0 if the log is
    sound, 1 if it is damaged, 5 if there is no log, and 6 if another version wrote it.

    Example: `meshswarm journal check /var/lib/meshswarm -o json`
    """
    options = options_of(ctx, output)
    report = inspect(directory)
    match options.format:
        case Format.JSON | Format.YAML:
            show_document(options, document(report))
        case Format.NAME:
            print(report.directory)
        case Format.TABLE | Format.WIDE:
            print("\n".join(lines(report)))
    if not report.is_sound:
        say("the journal is damaged")
        raise typer.Exit(1)


def document(report: Report) -> dict[str, object]:
    """Return the report for programs. Its keys are never renamed or removed.

    The keys are the fields of `Report`, `sound`, `advice`, and `term`, `vote` and `commit_index`
    from the hard state. Unknown values are null.
    """
    known = plain(report)
    assert isinstance(known, dict), "an attrs value is a map"
    del known["hard_state"]
    hard = report.hard_state
    return {
        **known,
        "term": hard.term if hard else None,
        "vote": hard.vote if hard else None,
        "commit_index": hard.commit if hard else None,
        "sound": report.is_sound,
        "advice": list(report.advice),
    }


def lines(report: Report) -> list[str]:
    """Return the report for people: the content of the log, its damage, and what to do."""
    hard = report.hard_state
    entries = "none"
    if report.first_index is not None:
        entries = f"{report.first_index}..{report.last_index}, the last of term {report.last_term}"
    unreadable = {False: ", UNREADABLE", True: ""}
    there = [
        ("directory", report.directory),
        ("used by", "nobody" if report.used_by_pid is None else f"process {report.used_by_pid}"),
        ("node", f"{report.node_id or 'unknown'} of cluster {report.cluster_id or 'unknown'}"),
        ("managers", ", ".join(report.voters) or "unknown"),
        ("term", str(hard.term) if hard else "unknown"),
        ("vote", (hard.vote or "none") if hard else "unknown"),
        ("commit index", str(hard.commit) if hard else "unknown"),
        ("entries", entries),
        *(
            ("snapshot", f"{file.name}, {size(file.size_bytes)}{unreadable[file.is_readable]}")
            for file in report.snapshots
        ),
        ("log", size(report.log_bytes)),
        ("opened", count(report.incarnation, "time")),
        *(("retained", name) for name in report.retained),
        *(("damaged", fault) for fault in report.faults),
        *(("harmless", note) for note in report.notes),
        *([("diverged", report.diverged)] if report.diverged else []),
        *([("recovering", report.damage)] if report.damage else []),
        *(("what to do", sentence) for sentence in report.advice),
    ]
    return [f"{name:14}{text}" for name, text in there]
