"""`meshswarm doctor`: find what is wrong with this host and its cluster, and say what helps."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.doctor.cluster_checks import check_cluster
from meshswarm.actions.doctor.finding import Finding, Level
from meshswarm.actions.doctor.gather_cluster import gather_cluster
from meshswarm.actions.doctor.host_checks import check_host, of_error, with_changed_address
from meshswarm.actions.doctor.host_facts import HostFacts
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.doctor.gather_host import gather_host
from meshswarm.cli.nodes.node_home import require_linux, runs_nodes
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show, terminal_width
from meshswarm.cli.terminal.tables import hanging
from meshswarm.contexts.connection import doubt_managers
from meshswarm.contexts.files import (
    choice,
    config_home,
    current,
    dev_chosen,
    dev_context,
    dev_contexts,
    named_contexts,
)
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.reports.problems.folding import folded
lazy from meshswarm.contexts.connection import context_for
lazy from meshswarm.settings import load_settings

SETTINGS = Path("/etc/meshswarm/node.toml")
"""The usual place of a node's settings."""

DEV_START = "meshswarm dev start {name}"
"""The command that starts a node of a `meshswarm dev` cluster."""


def doctor(
    ctx: typer.Context,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            "-c",
            metavar="FILE",
            help="The settings of the node of this host.",
            show_default="that of `cluster init` or `node join`, if it exists",
        ),
    ] = None,
    show_all: Annotated[
        bool, typer.Option("--all", "-a", help="Show also the checks that found nothing wrong.")
    ] = False,
    output: Output = None,
) -> None:
    """Find out what is wrong with this host and its cluster.

    Each finding comes with the command that helps. On the host of a node, the command checks its
    settings, key, disk, port, names, engine and cgroups. With a client context it checks the
    managers and nodes of that cluster. Nothing is changed. The exit code is 1 if there is an error.

    Example: `meshswarm doctor`
    """
    options = options_of(ctx, output)
    findings = examine(options, config)
    if options.format in (Format.TABLE, Format.WIDE):
        print("\n".join(in_words(findings, terminal_width(options), show_all=show_all)))
    else:
        rows = [row_of(finding) for finding in findings]
        show(options, Listing(columns=(Column("CHECK", "check"),), rows=rows, name_key="check"))
    if any(finding.level is Level.ERROR for finding in findings):
        raise typer.Exit(1)


def examine(options: Options, config: Path | None) -> list[Finding]:
    """Return the findings about the node of this host and about the cluster of the context.

    Without either, return what a node would lack here. Only Linux hosts are checked.
    """
    if config is not None:
        require_linux()
    own = [] if os.geteuid() == 0 else [config_home() / SETTINGS.name]
    settings_file = config or next(filter(_is_there, [*own, SETTINGS]), None)
    if options.context is None and settings_file is not None:
        options = evolve(options, context=_context_of_node(settings_file))
    context = options.context
    findings: list[Finding] = []
    host = HostFacts()
    if context is None:
        try:
            context = current().file
        except NotFound as error:
            if choice() is not None or named_contexts() or not runs_nodes():
                findings.append(of_error("context", error))
    if runs_nodes() and (settings_file is not None or context is None):
        host = gather_host(settings_file, os.environ)
        findings += check_host(host)
    if context is not None:
        is_dev = context.resolve() in dev_contexts()
        doubt_managers()  # one that has just left would seem to be lost
        try:
            facts = ask(options, gather_cluster)
            findings += check_cluster(evolve(facts, start=DEV_START) if is_dev else facts)
        except MeshswarmError as error:
            findings.append(of_error("context", error))
    return list(with_changed_address(findings, host))


def _context_of_node(settings_file: Path) -> Path | None:
    """Return a context of the node's cluster, if only a dev cluster would come before it."""
    if dev_context() is None or (choice() is not None and not dev_chosen().exists()):
        return None
    try:
        return context_for(load_settings(settings_file, os.environ).cluster.id, None)
    except MeshswarmError:  # the checks of the host report what is wrong with the settings
        return None


def _is_there(file: Path) -> bool:
    """Return whether the file exists. If its folder is closed to the user, assume that it does."""
    try:
        file.stat()
    except PermissionError:
        return True
    except OSError:
        return False
    return True


def in_words(findings: Sequence[Finding], width: int | None, *, show_all: bool) -> Iterator[str]:
    """Yield the findings as people read them: each cause with its effects, the worst first."""
    drawn = {id(finding.problem): finding for finding in findings if finding.problem is not None}
    folds = folded([finding.problem for finding in findings if finding.problem is not None])
    groups = [[drawn[id(problem)] for problem in (fold.cause, *fold.effects)] for fold in folds]
    groups += [[finding] for finding in findings if finding.problem is None]
    groups.sort(key=lambda group: min(map(_urgency, group)))
    for cause, *effects in (x for x in groups if show_all or x[0].level is not Level.OK):
        yield from _lines(cause, "", width)
        for effect in effects:
            is_repeated = (effect.where, effect.hint) == (cause.where, cause.hint)
            yield from _lines(
                evolve(effect, where="", hint="") if is_repeated else effect, "  ", width
            )
    troubled = {finding.check for finding in findings if finding.level is not Level.OK}
    well = dict.fromkeys(each.check for each in findings if each.check not in troubled)
    if well and not show_all:
        yield f"ok: {', '.join(well)}"


def _urgency(finding: Finding) -> tuple[bool, bool, bool]:
    return not finding.is_first, finding.level is not Level.ERROR, finding.level is Level.OK


def _lines(finding: Finding, indent: str, width: int | None) -> Iterator[str]:
    begin = f"{indent}{finding.level.value}: "
    yield f"{begin}{finding.what}" if width is None else hanging(begin, finding.what, width)
    if finding.where:
        yield f"{indent}   at: {finding.where}"
    if finding.hint:
        yield f"{indent} hint: {finding.hint}"  # never wrapped, so that it can be copied


def row_of(finding: Finding) -> Row:
    """Return a finding for programs."""
    return {
        "check": finding.check,
        "code": finding.code,
        "cause": (finding.problem and finding.problem.cause) or None,
        "level": finding.level.value,
        "what": finding.what,
        "where": finding.where,
        "hint": finding.hint,
    }
