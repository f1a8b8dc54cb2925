"""`meshswarm events`: what happened to nodes, services and tasks, when, and why."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from datetime import UTC, datetime
from typing import Annotated

import typer
from attrs import frozen
lazy from rich.text import Text

from meshswarm.actions.services.names import full_name
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import note_guess
from meshswarm.cli.terminal.arguments import Service, instant_of
from meshswarm.cli.terminal.listing import Filter, parse_filters
from meshswarm.cli.terminal.options import Format, Options, Output, When, options_of
from meshswarm.cli.terminal.output import show_json_line, terminal_width
from meshswarm.cli.terminal.tables import hanging, style_of
from meshswarm.client import Client
from meshswarm.ids import Index
from meshswarm.model.member import MemberRole
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.event_history import Event, asked, changes, concerns, past
from meshswarm.store.view import Table, View
lazy from meshswarm.cli.terminal.console import PlainConsole

Show = Callable[["Sequence[Event]"], None]
"""Prints events."""

LOG_ENTRIES = 2_000
"""The number of log entries, from the end, that are searched for users' commands."""

TAIL = 50
"""The default number of events that are shown."""

Follow = Annotated[
    bool, typer.Option("--follow", "-f", help="Keep printing events as they happen.")
]
EventFilters = Annotated[
    list[str] | None,
    typer.Option(
        "--filter",
        metavar="KEY=VALUE",
        help="Show only events with this value, or with KEY!=VALUE only the others. The keys are "
        "those of `-o json`. An event must pass all filters.",
    ),
]
Since = Annotated[
    str | None,
    typer.Option(
        metavar="TIME",
        help="Show only events after this time: 10m means ten minutes ago, and 2030-01-31T12:00Z "
        "is a date.",
    ),
]
Tail = Annotated[
    int | None,
    typer.Option(
        "--tail",
        "-n",
        min=0,
        metavar="N",
        help="Show only this number of events, the latest ones.",
        show_default=f"{TAIL}; all with --since",
    ),
]


def events(
    ctx: typer.Context,
    follow: Follow = False,
    since: Since = None,
    tail: Tail = None,
    filters: EventFilters = None,
    output: Output = None,
) -> None:
    """Show what happened in the cluster, when and why.

    Commands of users are shown too. The cluster keeps the history of some ended tasks, ten
    revisions of each service, and the last 20 events of each node. With `-o json` each event is a
    JSON object on a line of its own.

    Example: `meshswarm events --since 10m --filter kind=task --filter event=failed`
    """
    wanted = _wanted(since, tail, follow, filters)
    _run(options_of(ctx, output), wanted)


def service_events(
    ctx: typer.Context,
    service: Service,
    follow: Follow = False,
    since: Since = None,
    tail: Tail = None,
    filters: EventFilters = None,
    output: Output = None,
) -> None:
    """Show what happened to a service, its rollouts and its tasks.

    Example: `meshswarm service events shop_web --follow`
    """
    wanted = _wanted(since, tail, follow, filters)
    _run(options_of(ctx, output), wanted, service)


@frozen(kw_only=True)
class Wanted:
    """The options that choose events."""

    since_ms: int
    tail: int | None
    follow: bool
    filters: tuple[Filter, ...]

    def chosen(self, events: Iterable[Event]) -> list[Event]:
        """Return the events that are new enough and pass all filters."""
        return [
            event
            for event in events
            if event.at_ms >= self.since_ms and all(f.holds(event.row()) for f in self.filters)
        ]


def _wanted(since: str | None, tail: int | None, follow: bool, filters: list[str] | None) -> Wanted:
    found = parse_filters(filters)
    known = Event(at_ms=0, kind="", name="", event="").row()
    for each in found:
        if each.key not in known:
            raise typer.BadParameter(
                f"events have no {each.key!r}; they have {', '.join(known)}", param_hint="--filter"
            )
    return Wanted(
        since_ms=instant_of(since, now_ms(), "--since") or 0,
        tail=TAIL if tail is None and since is None else tail,
        follow=follow,
        filters=found,
    )


def _run(options: Options, wanted: Wanted, service: str | None = None) -> None:
    ask(options, lambda client: _tell(client, options, wanted, service))


async def _tell(client: Client, options: Options, wanted: Wanted, service: str | None) -> None:

    view = await client.read(*_tables())
    is_meant = _chooser(view, service)
    known = [event for event in await _asked(client, view) if is_meant(event)]
    chosen = wanted.chosen([*known, *(event for event in past(view) if is_meant(event))])
    chosen.sort(key=lambda event: event.at_ms)
    show = _shower(options)
    show(chosen if wanted.tail is None else chosen[max(0, len(chosen) - wanted.tail) :])
    if wanted.follow:
        async with asyncio.TaskGroup() as group:
            group.create_task(
                _follow_log(client, show, view, wanted, is_meant), name="follow the log"
            )
            await _follow(client, show, view, wanted, is_meant)


def _tables() -> tuple[Table, ...]:
    """Return the tables that `event_history` needs."""
    return (
        Table.JOBS,
        Table.MEMBERS,
        Table.NODES,
        Table.NODE_POOLS,
        Table.SERVICES,
        Table.REVISIONS,
        Table.ROLLOUTS,
        Table.RUNS,
        Table.SCALINGS,
        Table.STACKS,
        Table.TASKS,
        Table.VOLUME_SETS,
        Table.VOLUME_TRANSFERS,
        Table.BACKUPS,
        Table.RESTORES,
        Table.CONFIGS,
        Table.SECRETS,
        Table.GIT_SOURCES,
        Table.GIT_STACKS,
    )


def _chooser(view: View, service: str | None) -> Callable[[Event], bool]:
    if service is None:
        return lambda _: True
    found = view.find_service(full_name(view, service))
    note_guess(service, found)
    return lambda event: concerns(event, found)


async def _asked(client: Client, view: View) -> list[Event]:
    """Return the users' commands near the end of the log, as events."""
    non_users = _non_users(view)
    async with aclosing(client.log(tail=LOG_ENTRIES)) as lines:
        return [
            asked(line.at_ms, line.by, line.words)
            async for line in lines
            if line.at_ms is not None and line.by not in non_users
        ]


def _non_users(view: View) -> set[str]:
    """Return the authors of commands that are not clients: nodes, also removed ones, and Raft."""
    clients = {member.name for member in view.members.values() if member.role is MemberRole.CLIENT}
    nodes = {member.name for member in view.members.values()} - clients
    return {*nodes, *view.node_ids, "raft", "?"}


async def _follow(
    client: Client,
    show: Show,
    view: View,
    wanted: Wanted,
    is_meant: Callable[[Event], bool],
) -> None:

    async with aclosing(client.watch(*_tables())) as newer:
        async for after in newer:
            if after.index > view.index:
                found = [event for event in changes(view, after) if is_meant(event)]
                show(wanted.chosen(found))
                view = after


async def _follow_log(
    client: Client,
    show: Show,
    view: View,
    wanted: Wanted,
    is_meant: Callable[[Event], bool],
) -> None:

    non_users = _non_users(view)
    lines = client.log(start=Index(view.index + 1), follow=True)
    async with aclosing(lines) as entries:
        async for line in entries:
            if line.by not in non_users:  # it may be a node that has joined meanwhile
                non_users = _non_users(await client.read(Table.MEMBERS, Table.NODES))
            if line.at_ms is not None and line.by not in non_users:
                event = asked(line.at_ms, line.by, line.words)
                show(wanted.chosen([event] if is_meant(event) else []))


def _shower(options: Options) -> Show:
    """Return the function that prints events in the chosen format."""
    width = terminal_width(options)
    if width is not None and options.format in (Format.TABLE, Format.WIDE):
        return _on_terminal(options, width)

    def show(events: Sequence[Event]) -> None:
        for event in events:
            if options.wants_document:
                show_json_line(event.row())
            else:
                print(event.name if options.format is Format.NAME else event, flush=True)

    return show


def _on_terminal(options: Options, width: int) -> Show:
    lines = EventLines(width, now_ms())
    force = True if options.color is When.ALWAYS else None
    console = PlainConsole(force_terminal=force, highlight=False)

    def show(events: Sequence[Event]) -> None:
        for text in lines.of(events):
            if options.color is When.NEVER:
                print(text.plain, flush=True)
            else:
                console.print(text, soft_wrap=True)

    return show


# --- lines for a terminal: time, object and event -------------------------------------------------
# Long texts are wrapped below themselves.

NAME_MAX = 32
"""A longer name moves its text to the right."""

WIDE = 120
"""From this width on, lines also contain the kind of the object."""


class EventLines:
    """Makes lines with aligned columns, also when more events come later."""

    def __init__(self, width: int, now_ms: int) -> None:
        self._width = width
        self._today = _moment(now_ms).date()
        self._names = 0
        self._has_dates = False

    def of(self, events: Sequence[Event]) -> Iterable[Text]:
        """Yield the text of each event. The longest name and the oldest date set the columns."""
        lengths = [len(event.name) for event in events if len(event.name) <= NAME_MAX]
        self._names = max([self._names, *lengths])
        self._has_dates |= any(_moment(event.at_ms).date() != self._today for event in events)
        return map(self._line, events)

    def _line(self, event: Event) -> Text:
        moment = _moment(event.at_ms)
        time = moment.strftime("%Y-%m-%d %H:%M:%SZ" if self._has_dates else "%H:%M:%SZ")
        kind = f"{event.kind:8}  " if self._width >= WIDE else ""
        begin = f"{time}  {kind}{event.name:{self._names}}  "
        text = Text(hanging(begin, event.words, self._width))
        text.stylize("dim", 0, len(time))
        text.stylize(style_of(event.event) or "bold", len(begin), len(begin) + len(event.event))
        return text


def _moment(at_ms: int) -> datetime:
    return datetime.fromtimestamp(at_ms / 1_000, UTC)
