"""Offer the everyday actions as methods that take names and plain values."""

import asyncio
import math
import os
import shlex
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import datetime
from typing import Literal

from attrs import evolve, frozen

from meshswarm.actions.events import Recorder, Result, Tell, warn
from meshswarm.actions.logs.choice import services_of
from meshswarm.actions.logs.order import Line
from meshswarm.actions.logs.read import LogRequest, read_logs
from meshswarm.actions.node_answer import watching_node
from meshswarm.actions.services import names, verbs
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import find_project, load
from meshswarm.actions.stacks.report import DeployReport
from meshswarm.actions.stacks.revisions import secrets_in_words
from meshswarm.actions.stacks.rollback import plan_rollback, roll_back
from meshswarm.actions.task_selector import label, running_task
from meshswarm.actions.waiting.wait import WAIT_S, latest_of, views
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid, MeshswarmError, WaitTimedOut, first_of
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.volume import OnConflict
from meshswarm.store.view import Table, View

FilePath = str | os.PathLike[str]


class AsyncCluster:
    """A cluster for programs with asyncio.

    A change waits for at most `wait_s` seconds until it has taken effect. With `wait_s` None, it
    returns once the cluster has accepted it. Failures are raised as `MeshswarmError`.
    """

    def __init__(self, client: Client, streams: Streams, tell: Tell) -> None:
        self._client, self._streams, self._tell = client, streams, tell

    @property
    def client(self) -> Client:
        """The client below these methods, for other actions and for single commands."""
        if self._streams.is_closed:
            raise RuntimeError(CLOSED)
        return self._client

    async def deploy(
        self,
        *files: FilePath,
        name: str | None = None,
        profiles: Sequence[str] = (),
        env_files: Sequence[FilePath] = (),
        build: bool | None = None,
        message: str = "",
        rollback_on_failure: bool | None = None,
        rehearse: bool | None = None,
        replace: bool = False,
        accept_database_changes: bool = False,
        on_conflict: Literal["refuse", "send", "keep"] = "refuse",
        wait_s: float | None = WAIT_S,
    ) -> DeployReport:
        """Deploy Compose files or a folder as one stack, by default the working directory."""
        project = find_project(None, _texts(files), name, _texts(profiles), _texts(env_files))
        loaded = await asyncio.to_thread(load, project)
        warn(self._tell, of_files := tuple(map(str, loaded.warnings)))
        choices = Choices(
            project=project,
            replace=replace,
            rebuild=build,
            accepts_database_changes=accept_database_changes,
            on_conflict=OnConflict(on_conflict),
            message=message,
            rollback_on_failure=rollback_on_failure,
            rehearses=rehearse,
        )
        report = await deploy(self.client, loaded, choices, wait_s=wait_s, tell=self._tell)
        return evolve(report, warnings=of_files + report.warnings)

    async def rollback(
        self,
        name: str,
        *,
        to: int | None = None,
        with_secrets: bool = False,
        with_empty_volumes: bool = False,
        wait_s: float | None = WAIT_S,
    ) -> Result:
        """Return a stack or a service to a revision, by default to the last good one before.

        :raises Conflict: if that brings back replaced secrets, unless `with_secrets` allows it;
            or if a service's data is gone, unless `with_empty_volumes` does.
        """
        client, record = self.client, Recorder(self._tell)
        view = await client.read(*names.TABLES)
        consent = {"with_secrets": with_secrets, "with_empty_volumes": with_empty_volumes}
        if name in view.stacks:
            plan = await plan_rollback(client, name, to, tell=record)
            _check_secrets(plan.secrets, is_allowed=with_secrets)
            await roll_back(client, plan, wait_s=wait_s, tell=record, **consent)
            return record.result
        name = _full_name(view, name)
        _check_secrets(await verbs.secrets_of_rollback(client, name, to), is_allowed=with_secrets)
        return await verbs.rollback(client, name, to, wait_s=wait_s, tell=record, **consent)

    async def remove_stack(self, stack: str, *, wait_s: float | None = WAIT_S) -> Result:
        """Remove a stack with its services and jobs. Its named volumes stay."""
        return await verbs.remove_stacks(self.client, [stack], wait_s=wait_s, tell=self._tell)

    async def scale(self, service: str, replicas: int, *, wait_s: float | None = WAIT_S) -> Result:
        """Set the number of a service's replicas."""
        _check_count("replicas", replicas)
        counts = [(await self._service(service), replicas)]
        return await verbs.scale(self.client, counts, wait_s=wait_s, tell=self._tell)

    async def restart(self, service: str, *, wait_s: float | None = WAIT_S) -> Result:
        """Replace all tasks of a service, as an update does."""
        name = await self._service(service)
        return await verbs.restart(self.client, [name], wait_s=wait_s, tell=self._tell)

    async def update(
        self,
        service: str,
        edit: verbs.Edit,
        *,
        accept_database_changes: bool = False,
        rollback_on_failure: bool = True,
        wait_s: float | None = WAIT_S,
    ) -> Result:
        """Give a service the spec that `edit` makes of its present one. `edit` may run repeatedly.

        :raises Conflict: if somebody else changes the service meanwhile.
        """
        name = await self._service(service)
        return await verbs.update(
            self.client,
            name,
            edit,
            rollback_on_failure=rollback_on_failure,
            accepts_database_changes=accept_database_changes,
            wait_s=wait_s,
            tell=self._tell,
        )

    async def exec(
        self,
        target: str,
        command: str | Sequence[str],
        *,
        stdin: bytes | str = b"",
        check: bool = True,
        timeout_s: float | None = None,
    ) -> ExecResult:
        """Run a command in a service, slot or task. A string is split into words; no shell runs.

        :raises MeshswarmError: with `check`, if the exit code is not 0.
        :raises WaitTimedOut: after `timeout_s`. The command is then killed.
        """
        try:
            argv = tuple(shlex.split(command) if isinstance(command, str) else _texts(command))
            request = PipeRequest(kind=PipeKind.RUN, argv=argv, has_input=bool(stdin))
        except ValueError as error:
            raise Invalid(f"the command is not valid: {error}") from error
        view = await self.client.read(*names.TABLES, Table.TASKS, Table.NODES)
        task = running_task(view, _full_name(view, target))
        what = f"{argv[0]} in {label(view, task)}"
        try:
            async with asyncio.timeout(timeout_s), AsyncExitStack() as stack:
                async with watching_node(self.client, task, label(view, task), self._tell):
                    pipe = await stack.enter_async_context(self.client.pipe(task.id, request))
                done = await communicate(pipe, stdin.encode() if isinstance(stdin, str) else stdin)
        except TimeoutError:
            raise WaitTimedOut(f"{what} has not ended after {timeout_s} s") from None
        if check and done.exit_code:
            last = (done.stderr or done.stdout)[-2_000:].decode(errors="replace").splitlines()[-10:]
            raise MeshswarmError(f"{what} ended with exit code {done.exit_code}", details=last)
        return done

    def logs(
        self,
        target: str,
        *,
        follow: bool = False,
        tail: int | None = None,
        since: datetime | None = None,
    ) -> AsyncGenerator[Line]:
        """Yield the output of a stack, service, job, slot or task, in the order of time.

        `tail` counts for each task. Tasks whose lines are missing are reported to `on_event`.
        """
        client = self.client
        _check_count("tail", tail or 0)
        since_ms = None if since is None else round(1_000 * since.timestamp())

        async def work(put: Put[Line]) -> None:
            async def deliver(lines: Sequence[Line]) -> None:
                for line in lines:
                    await put(line)

            view = await client.read(*names.TABLES, Table.RUNS)
            found = services_of(view, target if target in view.stacks else _full_name(view, target))
            request = LogRequest(targets=found, follow=follow, tail=tail, since_ms=since_ms)
            await read_logs(client, request, deliver, self._tell)

        return self._streams.of(work)

    async def read(self, *tables: Table | str) -> View:
        """Return these tables, or all, with every change that was acknowledged before."""
        return await self.client.read(*_tables(tables))

    def watch(self, *tables: Table | str, every_s: float | None = None) -> AsyncGenerator[View]:
        """Yield what `read` returns, then the newest view whenever these tables have changed.

        After `every_s` seconds without a change, the last view comes again.
        """
        client, chosen = self.client, _tables(tables)
        if every_s is not None and not every_s > 0:
            raise Invalid(f"every_s must be more than 0, not {every_s}")

        async def work(put: Put[View]) -> None:
            async with latest_of(views(client, chosen)) as latest:
                while True:
                    await put(await latest.next(every_s or math.inf))

        return self._streams.of(work, only_newest=True)

    async def _service(self, name: str) -> str:
        return _full_name(await self.client.read(*names.TABLES), name)


def _full_name(view: View, name: str) -> str:
    """Ignore the working directory: a program may deploy its folder under several names."""
    return names.full_name(view, name, lambda: None)


def _texts(values: Sequence[FilePath]) -> list[str]:
    return [values] if isinstance(values, str) else [os.fspath(value) for value in values]


def _tables(tables: Sequence[Table | str]) -> list[Table]:
    try:
        return [Table(table) for table in tables]
    except ValueError as error:
        raise Invalid(str(error), hint="meshswarm help tables") from None


def _check_count(name: str, value: object) -> None:
    if type(value) is not int or value < 0:
        raise Invalid(f"{name} must be a whole number of 0 or more, not {value!r}")


def _check_secrets(secrets: tuple[str, ...], *, is_allowed: bool) -> None:
    if secrets and not is_allowed:
        hint = "nothing was changed; pass with_secrets=True unless the old content has leaked"
        raise Conflict(secrets_in_words(secrets), hint=hint)


# --- the output of a command in a task ------------------------------------------------------------

OUTPUT_BYTES_MAX = 64 << 20
"""The most output of a command that is kept in memory."""


@frozen(kw_only=True)
class ExecResult:
    """The end of a command in a task."""

    exit_code: int
    stdout: bytes
    stderr: bytes

    @property
    def text(self) -> str:
        """The standard output as UTF-8, with invalid bytes replaced."""
        return self.stdout.decode(errors="replace")


async def communicate(pipe: RemotePipe, stdin: bytes) -> ExecResult:
    """Send the input, and read the output until the command ends."""
    kept = {"stdout": bytearray(), "stderr": bytearray()}

    async def send() -> None:
        if stdin:
            await pipe.write(stdin)
            await pipe.end_input()

    try:
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(send(), name="exec input")
            while (output := await pipe.read()) is not None:
                kept[output.stream] += output.data
                if sum(map(len, kept.values())) > OUTPUT_BYTES_MAX:
                    raise MeshswarmError(
                        f"the command wrote more than {OUTPUT_BYTES_MAX >> 20} MiB, and was killed",
                        hint="`meshswarm exec` passes on output of any size",
                    )
            sending.cancel()
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
    assert pipe.exit_code is not None, "a pipe ends with an exit code"
    stdout, stderr = map(bytes, kept.values())
    return ExecResult(exit_code=pipe.exit_code, stdout=stdout, stderr=stderr)


# --- iterators that a program may leave at any time -----------------------------------------------
# The work that delivers their values runs in a task of the connection. A task group inside a
# generator would cancel the program's own code when the work fails (PEP 789).

type Put[T] = Callable[[T], Awaitable[None]]

CLOSED = "the connection is closed; use the cluster inside the block of meshswarm.connect()"


class Streams:
    """The open iterators of one connection."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        self._tasks: set[asyncio.Task[Exception | None]] = set()
        self.is_closed = False

    async def of[T](
        self, work: Callable[[Put[T]], Awaitable[None]], *, only_newest: bool = False
    ) -> AsyncGenerator[T]:
        """Yield the values that `work` puts, and raise its error.

        The work waits until each value is taken. With `only_newest` it replaces that value instead.
        """
        queue: asyncio.Queue[tuple[T] | None] = asyncio.Queue()

        async def put(value: T) -> None:
            if only_newest and not queue.empty():
                queue.get_nowait()
            queue.put_nowait((value,))
            if not only_newest and not task.cancelling():
                await queue.join()

        async def run() -> Exception | None:
            try:
                await work(put)
            except Exception as error:  # noqa: BLE001 - raised below, for the reader
                return error
            return None

        task = self._group.create_task(run(), name="stream of a program")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: queue.put_nowait(None))
        try:
            while (taken := await queue.get()) is not None:
                queue.task_done()
                yield taken[0]
        finally:
            task.cancel()
        if failure := RuntimeError(CLOSED) if task.cancelled() else task.result():
            raise failure

    def close(self) -> None:
        """Cancel the work of all iterators."""
        self.is_closed = True
        for task in self._tasks:
            task.cancel()


@asynccontextmanager
async def open_streams() -> AsyncIterator[Streams]:
    """Yield a home for iterators, and end them all with the block."""
    async with asyncio.TaskGroup() as group:
        streams = Streams(group)
        try:
            yield streams
        finally:
            streams.close()
