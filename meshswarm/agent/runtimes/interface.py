"""Define the interface of all runtimes, and the board on which they keep the state of their tasks.

A runtime carries out calls, and keeps the state of its tasks on its board. Its user gets a callback
when a task has changed, and then reads the board. Every method may be repeated: to prepare a
prepared task, start a running one, stop an ended one or remove a missing one does nothing.
"""

import asyncio
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import Protocol

from attrs import evolve, frozen

from meshswarm.agent.runtimes.log_line import LogLine, Stream
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.errors import MeshswarmError
from meshswarm.formats.text_codes import GONE_FROM
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.node_condition import NodeCondition
from meshswarm.model.pipe import PipeRequest, WindowSize
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment

type SharingNames = Callable[[Mapping[str, str]], AbstractAsyncContextManager[object]]
type Expecting = Callable[[Held, str, Collection[str]], AbstractContextManager[None]]

MAX_EXEC_OUTPUT = 64 * 1024
"""How many bytes of output `execute` returns; the rest is dropped."""

MAX_LINE = 256 * 1024
"""How many bytes a log line has at most; a longer one is cut into several. Even if each byte is
replaced by the three bytes of U+FFFD, a line fits one message."""


type Place = tuple[ServiceId, int]
"""A service's slot on this node."""


class RuntimeFailure(MeshswarmError):
    """Raised if a runtime could not carry out a call. `reason` is for programs."""

    code = "runtime"

    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class DamagedLog(RuntimeFailure):
    """All readable lines of a log have been yielded, but others were lost."""


@frozen(kw_only=True)
class Executed:
    """The result of a command that ran beside a task."""

    code: int
    output: str
    """Both output streams together, at most `MAX_EXEC_OUTPUT` bytes."""


@frozen(kw_only=True)
class Stats:
    """The present resource use of a task."""

    cpu_ns: int
    """CPU time since the task started."""
    memory_bytes: int
    pids: int


@frozen
class Piece:
    """Some output of a pipe, at most `PIECE_BYTES`."""

    stream: Stream
    data: bytes


class Pipe(Protocol):
    """An open pipe. Its user calls `read` until it returns None, and then `end`."""

    async def read(self) -> Piece | None:
        """Return the next output; None once there is no more."""
        ...

    async def writable(self) -> None:
        """Wait until more input may be put."""
        ...

    def put(self, data: bytes) -> None:
        """Pass input on; empty data ends the input. Input that nobody can read is dropped."""
        ...

    async def resize(self, window: WindowSize) -> None:
        """Resize the terminal. Nothing happens if there is none."""
        ...

    async def end(self) -> int:
        """Return the exit code of the command, or for an archive 0 on success.

        If an archive fails, the output ends with a message on stderr.
        """
        ...


class Board:
    """The state of each task that a runtime holds. Late reports never replace newer ones."""

    def __init__(self) -> None:
        self.retained: Collection[Place] = ()
        """The slots whose unnamed volumes stay even without a task, since they have a standby."""
        self.places: Callable[[], Mapping[Place, Collection[TaskId]] | None] = dict
        """Returns the slots whose data must stay on this node, each with its tasks that should run;
        None while that is not known."""
        self.spec_of: Callable[[TaskId], TaskSpec | None] = lambda _: None
        """Returns the spec of a task; None if the task is not assigned to this node."""
        self.silence = ""
        """Why the runtime does not answer, in words; empty while it does."""
        self.sees_tasks = False
        """Whether the runtime can watch and stop running tasks even while it does not answer."""
        self.condition: NodeCondition | None = None
        self.before_step: Callable[[TaskId], Awaitable[None]] | None = None
        """Is awaited before the container `Held.step_id` starts; may raise `RuntimeFailure`."""
        self.sharing_names: SharingNames = nullcontext
        """Is open while the copy of a container exists. It gets each address of the copy, with that
        of the task in the same network."""
        self.expecting: Expecting = lambda *_: nullcontext()
        """Is opened before a container starts, with its id; for a copy also with its addresses."""
        self._held: dict[TaskId, Held] = {}
        self._pulled: dict[TaskId, str] = {}
        self._listeners: list[Callable[[TaskId], None]] = []
        self._silence_listeners: list[Callable[[], None]] = []

    def listen(self, listener: Callable[[TaskId], None]) -> None:
        """Call `listener` with the task after every change; it must not block."""
        self._listeners.append(listener)

    def look(self, task_id: TaskId) -> Held | None:
        """Return the task's container or process; None if it has none."""
        return self._held.get(task_id)

    async def started(self, task_id: TaskId) -> Held | None:
        """Wait while the task is only created. Return it afterwards, or None if it was removed."""
        changed = asyncio.Event()

        def listener(_: TaskId) -> None:
            changed.set()

        self.listen(listener)
        try:
            while (held := self.look(task_id)) and held.state is HeldState.CREATED:
                await changed.wait()
                changed.clear()
        finally:
            self._listeners.remove(listener)
        return held

    def all(self) -> tuple[Held, ...]:
        """Return the containers and processes of all tasks, sorted by task id."""
        return tuple(held for _, held in sorted(self._held.items()))

    def put(self, held: Held) -> Held:
        """Note a state, and return the one that now holds. An older state of the same container or
        process is dropped."""
        known = self._held.get(held.task_id)
        if known is not None and known.runtime_id == held.runtime_id:
            if held.progress < known.progress:
                return known
            killed_ms = held.memory_killed_at_ms or known.memory_killed_at_ms
            held = evolve(
                held, warning=held.warning or known.warning, memory_killed_at_ms=killed_ms
            )
            if known.state is HeldState.RUNNING and held.state is HeldState.EXITED:
                held = evolve(held, health=known.health, health_message=known.health_message)
        if held != known:
            self._held[held.task_id] = held
            self._tell(held.task_id)
        return held

    def drop(self, task_id: TaskId) -> None:
        """Note that the task has no container or process any more."""
        if self._held.pop(task_id, None) is not None:
            self._tell(task_id)

    def pulled(self, task_id: TaskId) -> str:
        """Return the image that is being pulled for the task; empty if there is none."""
        return self._pulled.get(task_id, "")

    def note_pull(self, task_id: TaskId, image: str) -> None:
        """Note the image that is being pulled for the task; empty once that is over."""
        if image == self.pulled(task_id):
            return
        if image:
            self._pulled[task_id] = image
        else:
            del self._pulled[task_id]
        self._tell(task_id)

    def listen_silence(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever the runtime stops answering or answers again; it must not
        block."""
        self._silence_listeners.append(listener)

    def note_silence(self, why: str) -> None:
        """Note why the runtime does not answer; empty if it does."""
        if bool(why) != bool(self.silence):
            self.silence = why
            for listener in self._silence_listeners:
                listener()

    def _tell(self, task_id: TaskId) -> None:
        for listener in self._listeners:
            listener(task_id)


class Runtime(Protocol):
    """Runs tasks. Methods raise only `RuntimeFailure`."""

    @property
    def kind(self) -> RuntimeKind:
        """Return the kind of this runtime."""
        ...

    @property
    def board(self) -> Board:
        """Return the board with this node's tasks. It is kept up to date while `run` is running."""
        ...

    async def run(self) -> None:
        """Watch the tasks until cancelled. All of them then keep running."""
        ...

    async def refresh(self) -> None:
        """Compare the board with what really exists, and correct it."""
        ...

    async def version(self) -> str:
        """Return the runtime's version; raise RUNTIME_UNAVAILABLE if it does not answer."""
        ...

    async def fetch(self, assignment: Assignment) -> None:
        """Get the task's images, so that `prepare` needs no download. Create nothing else."""
        ...

    async def prepare(self, assignment: Assignment) -> Held:
        """Prepare the task's start: image, container or directory, volumes.

        The task's configs and secrets are already in its directory of files
        (`agent.files.file_store`).
        """
        ...

    async def start(self, task_id: TaskId) -> Held:
        """Start the prepared task."""
        ...

    async def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """Send the task's stop signal, or SIGKILL, without waiting for its end."""
        ...

    async def signal(self, task_id: TaskId, name: str) -> None:
        """Send a signal such as SIGHUP to a task. Nothing happens if the task is not running."""
        ...

    async def remove(self, task_id: TaskId) -> None:
        """Remove the container or process of a task that ended or never started, with its logs."""
        ...

    async def execute(self, task_id: TaskId, argv: Sequence[str], timeout_s: float) -> Executed:
        """Run a command beside the task. After `timeout_s` it is killed, and its exit code is
        124."""
        ...

    def pipe(self, task_id: TaskId, request: PipeRequest) -> AbstractAsyncContextManager[Pipe]:
        """Open a pipe to the running task. When the block is left, its command is killed if it
        still runs."""
        ...

    async def stats(self, task_id: TaskId) -> Stats:
        """Return the present resource use of the running task."""
        ...

    def logs(
        self, task_id: TaskId, *, follow: bool, tail: int | None, since_ms: int
    ) -> AsyncIterator[tuple[LogLine, ...]]:
        """Yield the task's output, oldest first, in small groups; with `follow`, until the task
        ends.

        `tail` is the number of last lines of each stream to begin with; None begins with all that
        is kept. Lines written before `since_ms` are left out if their time is known.
        """
        ...


def killed_by(number: int) -> Exit:
    """Return the exit of a process that was ended by this signal, as engines report it."""
    return Exit(code=128 + number)


# --- failures with a task's data ------------------------------------------------------------------
# Only a person can mend these, so the task waits instead of failing.


class DataGone(RuntimeFailure):
    """Raised if a volume or path that has held a task's data is no longer on this node."""

    def __init__(self, name: str, node_name: str, remedy: str) -> None:
        forget = shlex.join(("meshswarm", "volume", "forget", name, "--node", node_name))
        super().__init__(
            Reason.MOUNT_FAILED,
            f"it waits for its data{GONE_FROM.format(name=name)} node {node_name}. {remedy}; "
            f"or start without that data: `{forget}`",
        )


class DataInUse(RuntimeFailure):
    """Raised if a program outside the cluster writes to a task's data."""
