"""Start a dev cluster in the foreground or in the background, and control it while it runs."""

import asyncio
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from attrs import frozen

from meshswarm.actions.events import Accepted, Event, Level, Notice
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import load_stack
from meshswarm.agent.runtimes.procfs import Mark, send
from meshswarm.cli.contexts.connection import return_from_dev
from meshswarm.cli.dev.live import (
    Screen,
    addresses_of,
    example_of,
    load_job_of,
    replicated_service,
    try_next,
)
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.progress import printing
from meshswarm.compose.load import Loaded
from meshswarm.dev import layout
from meshswarm.dev.cluster import START_S, wait_until_up
from meshswarm.dev.hosts import Remains, answers, end_all, left_in_words
from meshswarm.dev.layout import Layout, NodeFiles, forget
from meshswarm.dev.supervisor import cancel_on_signal, entrances, supervising
from meshswarm.errors import Conflict, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.model.resolve import Resolve
from meshswarm.node import process_files as processes
from meshswarm.node.process_files import Pulse
from meshswarm.store.view import Table

POLL_S = 0.02


@frozen(kw_only=True)
class Wanted:
    """The options of `meshswarm dev`. None means the default."""

    nodes: int | None
    deploy: Path | None
    data_dir: Path | None

    def stack(self) -> Loaded | None:
        """Return the stack to deploy. Errors in its file are raised before anything is started."""
        return None if self.deploy is None else load_stack(self.deploy, None, say_notice)

    def layout(self, root: Path) -> Layout:
        """Return the cluster's files in `root`, which are created if necessary."""
        return layout.make(root, nodes=self.nodes, with_docker=answers())


def in_foreground(options: Options, wanted: Wanted) -> int:
    """Run the cluster until Ctrl-C, and return the exit code."""
    stack = wanted.stack()
    with ExitStack() as ends:
        root = wanted.data_dir
        if root is None:
            root = Path(ends.enter_context(TemporaryDirectory(prefix="meshswarm-dev-")))
        files = wanted.layout(root)
        with layout.claimed(files):
            pass  # only check that nobody else runs the cluster
        try:
            asyncio.run(_run(options, files, stack))
        except KeyboardInterrupt:
            return_from_dev()
            return 130
        except asyncio.CancelledError:  # SIGTERM or SIGHUP asked the process to end
            return 0
        finally:
            if wanted.data_dir is not None:
                say(f"its data stays in {root}")
    return 0


async def _run(options: Options, files: Layout, stack: Loaded | None) -> None:
    cancel_on_signal(signal.SIGTERM, signal.SIGHUP)
    deployed = stack.spec if stack else None
    screen = Screen(files, example_of(deployed), load_job_of(deployed))
    screen.tell(f"starting {', '.join(node.name for node in files.nodes())} in {files.root}")
    async with supervising(files, screen.tell), options.connect(files.client) as client:
        await wait_until_up(client, files, screen.tell)
        if stack is not None:
            choices = Choices(resolve=Resolve.NEVER)  # the live view must not wait for a registry
            await deploy(client, stack, choices, wait_s=None, tell=partial(_show_on, screen))
        screen.entrances = await entrances(client, files)
        await screen.run(client, options)


def _show_on(screen: Screen, event: Event) -> None:
    """Show the effects and warnings of a deploy. The screen follows its progress by itself."""
    match event:
        case Accepted(effects):
            for name, effect in effects:
                screen.tell(f"{name} {effect}")
        case Notice(Level.WARNING):
            screen.tell(str(event))


def in_background(options: Options, wanted: Wanted) -> None:
    """Start the cluster, deploy, and leave it running. If the start fails, everything is ended."""
    stack = wanted.stack()
    files = wanted.layout(wanted.data_dir or layout.default_root())
    with layout.claimed(files):
        pass  # only check that nobody else runs the cluster
    say(f"starting {', '.join(node.name for node in files.nodes())} in {files.root}")
    supervisor = _detached(files)
    try:
        _wait_for(supervisor, files)
        known, lines = asyncio.run(_wait_until_up(options, files))
    except MeshswarmError, KeyboardInterrupt:
        stop(files)
        raise
    if stack is not None:
        asyncio.run(_deploy(options, files, stack))
        for line in addresses_of(stack.spec.services):
            say(line)
    for line in lines:
        say(line)
    say("try next, in any terminal:")
    deployed = stack.spec if stack else None
    for line in try_next(example_of(deployed) if stack else known, load=load_job_of(deployed)):
        say(f"  {line}")


async def _wait_until_up(options: Options, files: Layout) -> tuple[str | None, list[str]]:
    """Wait until the cluster is up. Return a service that it has or None, and its entrances."""
    async with options.connect(files.client) as client:
        await wait_until_up(client, files, say)
        known = replicated_service(await client.read(Table.SERVICES))
        return known, await entrances(client, files)


async def _deploy(options: Options, files: Layout, stack: Loaded) -> None:
    async with options.connect(files.client) as client:
        with printing(options) as tell:
            await deploy(client, stack, tell=tell)


def _detached(files: Layout) -> subprocess.Popen[bytes]:
    """Start a supervisor in the background, in a session of its own."""
    command = [sys.executable, "-P", "-m", "meshswarm", "dev", "supervise", "--data-dir"]
    with files.log.open("wb") as log:
        return subprocess.Popen(
            [*command, str(files.root)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )


def _wait_for(supervisor: subprocess.Popen[bytes], files: Layout) -> None:
    """Return once the supervisor has started every node."""
    deadline = time.monotonic() + START_S
    while processes.noted(files.supervisor) is None:
        if supervisor.poll() is not None or time.monotonic() > deadline:
            words = files.log.read_text(encoding="utf-8", errors="replace").splitlines()
            raise MeshswarmError(
                "the background process did not start", where=str(files.log), details=words[-5:]
            )
        time.sleep(POLL_S)


# --- control from another terminal, by files and signals ------------------------------------------

ANSWER_S = 10.0
"""The time that a process has to react. A supervisor first ends its nodes."""


def stop(layout: Layout) -> None:
    """End the cluster, including the processes and containers that a killed supervisor has left."""
    mark = processes.noted(layout.supervisor)
    if mark is None or not _ends(mark):
        left = end_all(layout.nodes())
        if left:
            say(f"ended {left_in_words(left)} that the cluster had left")
    forget(layout)
    say(f"stopped; `meshswarm dev --detach --data-dir {layout.root}` resumes it")


def _ends(supervisor: Mark) -> bool:
    """Ask the supervisor to end, and return whether it did. Otherwise it is killed."""
    send(supervisor, signal.SIGTERM)
    if processes.ended_within(supervisor, ANSWER_S):
        return True
    say(f"process {supervisor.pid} does not end; killing it")
    send(supervisor, signal.SIGKILL)  # the kernel then kills its nodes
    processes.ended_within(supervisor, ANSWER_S)
    return False


def aim(node: NodeFiles) -> Callable[[], None]:
    """Return a function that kills the node with all its tasks at once, like the failure of a host.

    :raises Conflict: if the node does not run.
    """
    mark, remains = _running(node), Remains(node)

    def strike() -> None:
        send(mark, signal.SIGKILL)
        remains.end(remove=False)
        processes.ended_within(mark, ANSWER_S)

    return strike


def start(layout: Layout, node: NodeFiles) -> None:
    """Have the supervisor start the node.

    :raises Unavailable: if the cluster does not run.
    :raises Conflict: if the node runs.
    :raises WaitTimedOut: if the supervisor does not answer.
    """
    supervisor = processes.noted(layout.supervisor)
    if supervisor is None:
        raise Unavailable(
            "the cluster does not run, so its nodes cannot be started",
            where=str(layout.root),
            hint=f"meshswarm dev --detach --data-dir {layout.root}",
        )
    if processes.noted(node.mark) is not None:
        raise Conflict(f"{node.name} runs already", hint="meshswarm dev status")
    node.request.touch()
    send(supervisor, signal.SIGUSR1)
    deadline = time.monotonic() + ANSWER_S
    while node.request.exists() or processes.noted(node.mark) is None:
        if time.monotonic() > deadline:
            raise WaitTimedOut(
                f"{node.name} did not start within {ANSWER_S:g} s",
                where=str(node.log),
                details=node.last_words(),
            )
        time.sleep(POLL_S)


def pause(node: NodeFiles) -> None:
    """Freeze the node's process; raises `Conflict` if it does not run."""
    send(_running(node), signal.SIGSTOP)


def resume(node: NodeFiles) -> None:
    """Let the node's process continue; raises `Conflict` if it is not frozen."""
    mark = _running(node)
    if processes.pulse(mark) is not Pulse.PAUSED:
        raise Conflict(f"{node.name} is not paused", hint="meshswarm dev status")
    send(mark, signal.SIGCONT)


def _running(node: NodeFiles) -> Mark:
    mark = processes.noted(node.mark)
    if mark is None:
        raise Conflict(f"{node.name} does not run", hint=f"meshswarm dev start {node.name}")
    return mark
