"""Print the end of a deploy: one document for programs, or the addresses for people."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import typer
from attrs import evolve

from meshswarm.actions.events import Accepted, Event
from meshswarm.actions.stacks.addresses import Address
from meshswarm.actions.stacks.report import (
    DeployOutcome,
    DeployRecorder,
    DeployReport,
    ServiceReport,
)
from meshswarm.cli.terminal.messages import say, say_wrapped
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.output import Row, show_document
from meshswarm.cli.terminal.progress import printing
from meshswarm.compose.load import Loaded
from meshswarm.errors import MeshswarmError
from meshswarm.reports.plain import plain
from meshswarm.reports.verdict import verdict_row

NODES_MAX = 3
"""The number of a service's addresses on single nodes that people see. The others are counted."""


@contextmanager
def refusals_reported(options: Options, *, is_deploy: bool) -> Iterator[None]:
    """Print the document of a refused deploy if the block, which reads the files, raises."""
    try:
        yield
    except MeshswarmError as error:
        if is_deploy:
            _show(options, DeployRecorder(None).report(error))
        raise


@contextmanager
def reported(options: Options, loaded: Loaded) -> Iterator[DeployRecorder]:
    """Yield the callback for a deploy's events, and print its end, however the block ends."""

    def tell(event: Event) -> None:
        if not (isinstance(event, Accepted) and options.wants_document):
            print_event(event)

    record = DeployRecorder(loaded, tell)
    try:
        with printing(options) as print_event:
            yield record
    except MeshswarmError as error:
        _show(options, record.report(error))
        raise
    except KeyboardInterrupt:
        say(
            "interrupted: the cluster completes the deploy; "
            f"`meshswarm ps {loaded.spec.name}` shows how far"
            if record.is_sent
            else f"interrupted: {'no service' if loaded.builds else 'nothing'} was changed"
        )
        _show(options, evolve(record.report(), outcome=DeployOutcome.INTERRUPTED))
        raise typer.Exit(130) from None
    _show(options, record.report())


def _show(options: Options, report: DeployReport) -> None:
    for service in report.services:
        say_addresses(service.name, service.addresses)
    for line in report.verdict.lines() if report.verdict else ():
        say_wrapped(line)
    if options.wants_document:
        show_document(options, document(report))


def say_addresses(service: str, addresses: Sequence[Address]) -> None:
    """Tell people where the service answers, if it has addresses."""
    if addresses:
        say_wrapped(f"{service} answers at {_in_words(addresses)}")


def _in_words(addresses: Sequence[Address]) -> str:
    routes = [address.address for address in addresses if address.node is None]
    on_nodes = [
        address.address
        + (f"/{address.protocol}" if address.protocol in ("udp", "sctp") else "")
        + (f" on {address.node}" if address.address.startswith(("127.", "[::1]")) else "")
        for address in addresses
        if address.node is not None
    ]
    more = len(on_nodes) - NODES_MAX
    return ", ".join(routes + on_nodes[:NODES_MAX]) + (f" and {more} more" if more > 0 else "")


def document(report: DeployReport) -> list[Row]:
    """Return a row for each service and job, or one without a name if none of them is known.

    Programs read the output of `deploy` as a list of effects, so the facts about the whole deploy
    cannot stand above the list. Each row has them.
    """
    unknown = [] if report.outcome.is_success else [ServiceReport(name="")]
    return [row(report, service) for service in report.services or unknown]


def row(report: DeployReport, service: ServiceReport) -> Row:
    """Return one service of a deploy, with the facts about the whole deploy."""
    return {
        "name": service.name or None,
        "effect": service.effect,
        "changes": plain(service.changes),
        "addresses": plain(service.addresses),
        "reasons": list(service.reasons),
        "stack": report.stack,
        "outcome": report.outcome.value,
        "revision": report.revision,
        "warnings": list(report.warnings),
        "error": None if report.error is None else error_row(report.error),
        "verdict": report.verdict and verdict_row(report.verdict),
    }


def error_row(error: MeshswarmError) -> Row:
    """Return the parts of an error."""
    return {
        "code": error.code,
        "message": error.message,
        "details": list(error.details),
        "where": error.where,
        "hint": error.hint,
    }
