"""The process that runs a dev cluster's nodes: starts them, reports when they end, and stops them.

The supervisor restarts no node by itself. `dev start` asks for that with a file and SIGUSR1, and
`dev stop` uses SIGTERM. The kernel kills the nodes when the supervisor ends, see
`node.process_files.die_with_parent`.
"""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from attrs import frozen

from meshswarm.actions.clients import new_link
from meshswarm.api import sockets
from meshswarm.api.forwarding import Forwarder, link_at, listening
from meshswarm.client import Client
from meshswarm.contexts.connection import connect_by
from meshswarm.dev import layout as layouts
from meshswarm.dev.hosts import end_all, left_in_words
from meshswarm.dev.layout import Layout, NodeFiles
from meshswarm.errors import MeshswarmError
from meshswarm.formats.linux_calls import pidfd_open
from meshswarm.formats.wording import count
from meshswarm.model.credential import CredentialKind
from meshswarm.node import process_files as processes
from meshswarm.settings import HOST_SOCKET

STOP_S = 1.5
"""The time that nodes have to stop before they are killed.

Nodes survive being killed, and a stopping leader would wait in vain for another manager to take
over.
"""

Tell = Callable[[str], None]


@frozen(eq=False)
class Child:
    """The process of a node, and a descriptor that becomes readable when the process ends."""

    process: subprocess.Popen[bytes]
    pidfd: int


class NodeSupervisor:
    """The running nodes of one layout. `tell` gets a sentence for each event."""

    def __init__(self, layout: Layout, tell: Tell) -> None:
        self.layout = layout
        self.tell = tell
        self._children: dict[str, Child] = {}
        self._is_stopping = False
        self._none_left = asyncio.Event()

    def start(self, node: NodeFiles) -> None:
        """Start the node, unless it already runs."""
        present = self._children.get(node.name)
        if present is not None:
            if present.process.poll() is None:
                return
            self._ended(node, present)
        command = [
            sys.executable,
            "-P",
            "-m",
            "meshswarm",
            "node",
            "start",
            "--config",
            str(node.config),
        ]
        with node.log.open("ab") as log:
            log.write(f"{layouts.STARTS}\n".encode())
            log.flush()
            process = subprocess.Popen(
                [*command, "--die-with", str(os.getpid())],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # so that Ctrl-C at the terminal reaches only us
                env=_environment(),
            )
        processes.note(node.mark, process.pid)
        child = Child(process, pidfd_open(process.pid))
        self._children[node.name] = child
        asyncio.get_running_loop().add_reader(child.pidfd, partial(self._ended, node, child))

    def start_requested(self) -> None:
        """Start the nodes that `dev start` asked for."""
        for node in self.layout.nodes():
            if node.request.exists():
                node.request.unlink()
                self.start(node)
                self.tell(f"{node.name} started")

    async def stop(self) -> None:
        """End every node, then all tasks of the nodes."""
        self._is_stopping = True
        running = sorted(self._children)
        for child in self._children.values():
            child.process.send_signal(signal.SIGTERM)
            child.process.send_signal(signal.SIGCONT)  # a paused node could not stop
        try:
            async with asyncio.timeout(STOP_S):
                await self._wait_for_none()
        except TimeoutError:
            for child in self._children.values():
                child.process.kill()
            await self._wait_for_none()
        left = end_all(self.layout.nodes())
        nodes = count(len(running), "node")
        self.tell(f"ended {nodes} and {left_in_words(left)}" if left else f"ended {nodes}")

    async def _wait_for_none(self) -> None:
        while self._children:
            self._none_left.clear()
            await self._none_left.wait()

    def _ended(self, node: NodeFiles, child: Child) -> None:
        if self._children.get(node.name) is not child:
            return
        del self._children[node.name]
        asyncio.get_running_loop().remove_reader(child.pidfd)
        os.close(child.pidfd)
        code = child.process.wait()
        node.mark.unlink(missing_ok=True)
        if not self._is_stopping:
            how = f"was killed ({signal.Signals(-code).name})" if code < 0 else f"ended with {code}"
            words = node.last_words(1) if code > 0 else []
            self.tell(f"{node.name} {how}{': ' if words else ''}{''.join(words)}")
        if not self._children:
            self._none_left.set()


@asynccontextmanager
async def supervising(layout: Layout, tell: Tell) -> AsyncIterator[NodeSupervisor]:
    """Run all nodes until the block ends, and make the cluster this host's default."""
    with layouts.claimed(layout):
        supervisor = NodeSupervisor(layout, tell)
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGUSR1, supervisor.start_requested)
        layouts.record(layout)
        try:
            for node in layout.nodes():
                node.request.unlink(missing_ok=True)
                supervisor.start(node)
            async with forwarding(layout, tell):
                processes.note(layout.supervisor, os.getpid())
                yield supervisor
        finally:
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                loop.add_signal_handler(number, tell, "ending already; a moment")
            layouts.forget(layout)
            await supervisor.stop()
            layout.supervisor.unlink(missing_ok=True)


def cancel_on_signal(*numbers: signal.Signals) -> None:
    """Have these signals cancel the running task, as Ctrl-C does."""
    task = asyncio.current_task()
    assert task is not None, "called from a coroutine"
    for number in numbers:
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)


async def supervise(layout: Layout) -> None:
    """Run the nodes until a signal asks the process to stop.

    A detached supervisor does only this.
    """
    stop = asyncio.Event()
    async with supervising(layout, partial(print, file=sys.stderr, flush=True)):
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        await stop.wait()


def _environment() -> dict[str, str]:
    """Return our environment without settings for other nodes, but with our engine's address."""
    kept = {key: text for key, text in os.environ.items() if not key.startswith("MESHSWARM_")}
    engine = os.environ.get("DOCKER_HOST")
    return kept | ({"MESHSWARM_AGENT_DOCKER_HOST": engine} if engine else {})


# --- one address for the dashboard, which outlives the loss of any node ---------------------------


@asynccontextmanager
async def forwarding(layout: Layout, tell: Callable[[str], None]) -> AsyncIterator[None]:
    """Forward a free port to the managers while the block runs, and note it in the layout."""
    failure: Exception | None = None
    with listening() as listener:
        layout.dashboard_port.write_text(f"{listener.getsockname()[1]}\n", encoding="ascii")
        async with asyncio.TaskGroup() as parts:
            task = parts.create_task(_forward(layout, listener, tell), name="dashboard")
            try:
                yield
            except Exception as error:  # noqa: BLE001 - raised again below, outside the group
                failure = error
            finally:
                task.cancel()
                layout.dashboard_port.unlink(missing_ok=True)
    if failure is not None:
        raise failure


async def _forward(layout: Layout, listener: socket.socket, tell: Callable[[str], None]) -> None:
    await sockets.readable(listener)  # connect only if somebody wants the dashboard
    try:
        async with connect_by(layout.client) as client:
            await Forwarder(client, tell).serve(listener)
    except MeshswarmError as error:
        tell(f"the dashboard is not available: {error.message}")
        listener.close()


async def entrances(client: Client, layout: Layout) -> list[str]:
    """Return a line with a link to the dashboard, and one with the socket for Docker's tools.

    The link can be opened many times. It replaces that of the cluster's last start.
    """
    port = int(layout.dashboard_port.read_text(encoding="ascii"))
    try:
        line = link_at(port, await new_link(client, CredentialKind.STANDING_LINK))
    except MeshswarmError as error:
        line = f"{error.message}; try `meshswarm dashboard`"
    path = layout.nodes()[0].state / HOST_SOCKET.name
    return [f"dashboard: {line}", f"docker -H unix://{path}"]
