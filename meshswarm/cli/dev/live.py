"""The live view of a dev cluster: nodes, services, events, and commands to try next.

A terminal is redrawn at every change. In a pipe each change is a line.
"""

import asyncio
import os
import shutil
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import aclosing
from pathlib import Path

from attrs import evolve
lazy from rich.console import Group, RenderableType
lazy from rich.live import Live
lazy from rich.text import Text

from meshswarm.actions.waiting.slots import WaitGoal, progress
from meshswarm.actions.waiting.wait import TABLES
from meshswarm.answers import leader_of
from meshswarm.cli.terminal import rows
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.output import Drawn, Listing, is_terminal, plain_table
from meshswarm.client import Client
from meshswarm.contexts.files import DEV
from meshswarm.dev.layout import Layout
from meshswarm.errors import Unavailable
from meshswarm.model.network import Protocol
from meshswarm.model.node import NodeState
from meshswarm.model.service import Mode, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.view import Table, View
lazy from meshswarm.cli.terminal.console import PlainConsole

EVENTS_MAX = 8
"""The largest number of events that the view shows."""

EVENTS_MIN = 3
"""With space for fewer events, the commands to try next are left out, then some services."""

ADDRESSES_MAX = 3
"""The largest number of services whose addresses the view shows."""

HTTP_PORTS = (80, 3000, 8000, 8080)
"""The ports inside a task on which HTTP is usual. Their addresses are shown as links."""

ASK_S = 0.5
"""The pause between two questions for the leader."""

HINT_WIDTH = 78
"""The width of the commands to try next, which fits a terminal of 80 columns with their indent."""

DEPLOY = ("deploy", "run this folder's Compose file")
"""The first command to try if the cluster has no service."""

LOAD_JOB = "load"
"""The name of a job that the commands to try offer, in a stack with an autoscaled service."""

TRY_NEXT = (
    ("dev kill leader", "lose the leader's host"),
    ("ps", "see what runs where"),
    ("service scale {service}=5", "change the replicas"),
    ("logs {service} -f", "read what tasks write"),
    ("cluster log -f", "see what managers agree on"),
)


class Screen:
    """The state of the cluster and its latest events.

    `example` is a service for the commands to try, and `load` a job that makes load.
    """

    def __init__(self, layout: Layout, example: str | None = None, load: str | None = None) -> None:
        self._layout = layout
        self._example, self._load = example, load
        self._events: deque[str] = deque(maxlen=EVENTS_MAX)
        self._shown: dict[str, str] = {}
        self._draw: Callable[[], None] | None = None
        self.view = View()
        self.leader: str | None = None
        self.trouble: str | None = None
        self.entrances: list[str] = []
        """Lines that say where the dashboard and Docker's API are."""

    def tell(self, text: str) -> None:
        """Show an event, as an entry of the view or as a line."""
        self._events.append(f"{time.strftime('%H:%M:%SZ', time.gmtime())}  {text}")
        if self._draw is None:
            say(text)
        else:
            self._draw()

    def changed(self) -> None:
        """Show an event for every node, slot and leader that has changed since the last call."""
        goal = WaitGoal(whole=frozenset(self.view.service_ids))
        present = {f"slot {slot.name}": str(slot) for slot in progress(self.view, goal)}
        for node in self.view.sorted_nodes():
            why = f": {node.message}" if node.message else ""
            present[f"node {node.name}"] = f"{node.name} is {node.state.value}{why}"
        for row in self.view.scalings.values():
            if (service := self.view.services.get(row.service_id)) and row.steps:
                step = row.steps[-1]
                present[f"step {row.service_id}"] = (
                    f"{service.spec.name} scales from {step.before} to {step.after}: {step.message}"
                )
        present["leader"] = f"{self.leader} leads" if self.leader else "nobody leads"
        if self._draw is None:  # the picture has lines of its own for them
            present |= {line: line for line in self._addresses()}
        if self.trouble:
            present["trouble"] = self.trouble
        news = [text for key, text in present.items() if self._shown.get(key) != text]
        self._shown = present
        for text in news:
            self.tell(text)

    async def run(self, client: Client, options: Options) -> None:
        """Show the cluster until cancelled."""
        async with asyncio.TaskGroup() as parts:
            if not is_terminal(options):
                self._say_next()
            else:
                parts.create_task(self._drawing(), name="draw the cluster")
            parts.create_task(self._follow_views(client), name="follow the cluster")
            parts.create_task(self._follow_leader(client), name="follow the leader")

    def _say_next(self) -> None:
        for line in self.entrances:
            say(line)
        say(f"try next, in another terminal ({self._layout.root}):")
        for line in try_next(self._example or replicated_service(self.view), load=self._load):
            say(f"  {line}")

    async def _follow_views(self, client: Client) -> None:
        while True:
            try:
                async with aclosing(client.watch(*TABLES, Table.SCALINGS)) as views:
                    async for self.view in views:
                        self.trouble = None
                        self.changed()
            except Unavailable as error:
                self.trouble = error.message
                self.changed()

    async def _follow_leader(self, client: Client) -> None:
        while True:
            leader = leader_of(await client.statuses())
            name = None if leader is None else leader.name
            if name != self.leader:
                self.leader = name
                self.changed()
            await asyncio.sleep(ASK_S)

    async def _drawing(self) -> None:
        console = PlainConsole()
        with Live(console=console, auto_refresh=False, screen=False) as live:
            self._draw = lambda: live.update(self.picture(console.height), refresh=True)
            try:
                self._draw()
                await asyncio.Event().wait()
            finally:
                self._draw = None

    def _addresses(self) -> list[str]:
        return addresses_of(service.spec for service in self.view.sorted_services())

    def _lost(self) -> str | None:
        """Return the name of the node that went down last, or None if no node is down."""
        down = [node for node in self.view.sorted_nodes() if node.state is NodeState.DOWN]
        return max(down, key=lambda node: node.since_ms).name if down else None

    def picture(self, height: int) -> RenderableType:
        """Return the view in at most `height` lines, with parts left out if necessary."""
        leader = self.view.node_named(self.leader) if self.leader else None
        nodes = rows.nodes(self.view, None if leader is None else leader.id)
        services = rows.services(self.view)
        example = self._example or replicated_service(self.view)
        hints = [Text(f"  {line}") for line in try_next(example, self._lost(), self._load)]
        hints = [Text("in another terminal:", style="bold"), *hints, Text("")]
        # title, 2 headings, 2 blank lines, last line, cursor
        lines_left = height - len(nodes.rows) - 7
        addresses = self._addresses()[: max(0, min(ADDRESSES_MAX, lines_left - EVENTS_MIN))]
        addresses += self.entrances[: max(0, lines_left - len(addresses) - EVENTS_MIN)]
        lines_left -= len(addresses)
        if lines_left < len(services.rows) + EVENTS_MIN + 1 + len(hints):
            hints = []
        shown = min(len(services.rows), max(1, lines_left - EVENTS_MIN - 1 - len(hints)))
        left = len(services.rows) - shown
        lines_left -= shown + len(hints) + (1 if left else 0) + 1
        events = (
            list(self._events)[-max(0, min(lines_left, EVENTS_MAX)) :] if lines_left > 0 else []
        )
        lines: list[RenderableType] = [
            Text(f"meshswarm dev in {self._layout.root}", style="bold"),
            _without_notes(nodes),
            Text(""),
            _without_notes(evolve(services, rows=services.rows[:shown])),
            *([Text(f"and {left} more", style="dim")] if left else []),
            *(Text(line, style="bold") for line in addresses),
            Text(""),
            *(Text(event, style="dim") for event in events),
            *([Text("")] if events else []),
            *hints,
            Text("Ctrl-C ends all that it started", style="dim"),
        ]
        for line in lines:
            if isinstance(line, Text):
                line.no_wrap, line.overflow = True, "ellipsis"
        return Group(*lines)


def addresses_of(services: Iterable[ServiceSpec]) -> list[str]:
    """Return a line for each service with a TCP port on every node: where this host reaches it."""
    lines = []
    for spec in services:
        ports = (
            port for port in spec.task.ports if port.is_ingress and port.protocol is Protocol.TCP
        )
        if port := next(ports, None):
            scheme = "http://" if port.target in HTTP_PORTS else ""
            lines.append(f"{spec.name} is at {scheme}127.0.0.1:{port.published}")
    return lines


def example_of(stack: StackSpec | None) -> str | None:
    """Return a service of the stack for the commands to try."""
    services = () if stack is None else stack.services
    return next((s.name for s in services if s.mode is Mode.REPLICATED), None)


def replicated_service(view: View) -> str | None:
    """Return a service of the cluster for the commands to try."""
    services = (service.spec for service in view.sorted_services())
    return next((spec.name for spec in services if spec.mode is Mode.REPLICATED), None)


def load_job_of(stack: StackSpec | None) -> str | None:
    """Return the stack's job that makes load for an autoscaled service; None if it has none."""
    if stack is None or not any(spec.autoscale for spec in stack.services):
        return None
    name = f"{stack.name}_{LOAD_JOB}"
    return name if any(job.name == name and job.is_manual for job in stack.jobs) else None


def try_next(service: str | None, lost: str | None = None, load: str | None = None) -> list[str]:
    """Return commands to try, one a line, for a service of the cluster and a node that is down.

    Without a service, the commands that need one give way to `deploy`. `load` is a job to offer.
    The descriptions are left out if the lines would not fit a terminal of 80 columns.
    If the environment names another cluster, the commands name this one.
    """
    commands = list(TRY_NEXT)
    if lost is not None:
        commands[0] = (f"dev start {lost}", f"bring {lost} back")
    if load is not None:
        commands.insert(1, (f"job run {load}", "make load; replicas follow"))
    if service is None:
        commands = [DEPLOY, *(each for each in commands if "{service}" not in each[0])]
    called = f"{program()} --context {DEV}" if os.environ.get("MESHSWARM_CONTEXT") else program()
    named = [(f"{called} {command.format(service=service)}", what) for command, what in commands]
    lines = plain_table(named[0], named[1:])
    is_narrow = max(map(len, lines)) <= HINT_WIDTH
    return lines if is_narrow else [command for command, _ in named]


def program() -> str:
    """Return how to call this program: by its name if the shell finds it, else by its path."""
    if shutil.which("meshswarm"):
        return "meshswarm"
    place = Path(sys.executable).parent / "meshswarm"
    return os.path.relpath(place) if place.is_relative_to(Path.cwd()) else str(place)


def _without_notes(listing: Listing) -> Drawn:
    """Return the table with one line a row. Messages are shown as events below it."""
    columns = tuple(column for column in listing.columns if not column.is_note)
    return Drawn(evolve(listing, columns=columns))
