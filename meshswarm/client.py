"""The client for programs outside the cluster: propose commands, and read or watch its state.

    async with connected(keys, name="ops", managers=peers) as client:
        outcome = await client.propose(ScaleService(service_id=service.id, replicas=5))

Each request goes to one manager after the other, beginning with the one that answered last, until
one answers or the time is up. Then the error lists the answers of all managers. A command carries
the pair (client id, sequence), so a command that is sent again is applied only once (Raft thesis,
section 6.3).
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import wraps
from pathlib import Path
from types import AsyncGeneratorType
from typing import Any, Concatenate
from weakref import WeakSet

from meshswarm.answers import Answer, Elected, FileRow, LogLine, NodeStats, TaskLines
from meshswarm.calls.attempts import (
    MARKS,
    PATIENCE,
    PATIENCE_S,
    Attempts,
    KnownTables,
    ManagerCalls,
    Patience,
)
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.calls.status_request import statuses_of
from meshswarm.errors import Denied, Invalid, SessionExpired, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import ClientId, Index, NodeId, TaskId, Term, digest_id
from meshswarm.mesh.batching import Batching, Start
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import whole_of
from meshswarm.model.entry import STATUS, EntryStatus
from meshswarm.model.file import FileKind
from meshswarm.model.member import Member
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.roster import KnownManager, Roster
from meshswarm.pacing import wall_clock
from meshswarm.store.outcome import Outcome, outcome_of
from meshswarm.store.view import Key, Table, View
from meshswarm.store.view_encoding import decode_view
lazy from meshswarm.store.commands import (
    Command,
    Group,
    PutConfig,
    PutSecret,
    encode_command,
    group_of,
)
lazy from meshswarm.store.feed import Delta, WatchedCopy, looked_up
lazy from meshswarm.store.log_entry import Request, proposal_of

MAX_TOGETHER = 1_000
"""The largest number of commands, or of rows to look up, in one request."""

MAX_TOGETHER_BYTES = 512 << 10
"""The approximate size of the commands in one request. Further commands wait."""

ROW_BYTES = 256
"""The number of bytes that each row to look up counts for in a request."""

LIMITS = MeshLimits(attempt_timeout_s=8.0, handshake_timeout_s=20.0, stuck_s=25.0)
"""Longer timeouts than those of nodes.

When hundreds of command lines start at once, each waits for its turn on the processor, and a
handshake that is given up has to start again.
"""


# A program that configures no logging gets errors as exceptions, and no lines on stderr.
logging.getLogger("meshswarm").addHandler(logging.NullHandler())


@asynccontextmanager
async def connected(
    keys: KeyPair,
    *,
    name: str,
    managers: Sequence[Peer],
    patience_s: float = PATIENCE_S,
    on_wait: Callable[[str], None] | None = None,
    addresses_file: Path | None = None,
) -> AsyncIterator[Client]:
    """Yield a client of the cluster that these managers form.

    Connections are made on first use. `on_wait` is called with the reason when a request has to
    wait for long. `addresses_file` keeps the addresses of the managers' host names for the next
    client.
    """
    incarnation = wall_clock.now_ms()
    own = Endpoint(
        keys, name=name, incarnation=incarnation, limits=LIMITS, addresses_file=addresses_file
    )
    async with own.opened() as endpoint:
        links = [endpoint.link(manager) for manager in managers]
        client_id = ClientId(digest_id("client", keys.public, incarnation, os.urandom(8)))
        patience = Patience(patience_s, on_wait)
        client = Client(links, client_id, endpoint.start, patience=patience)
        client.member_id = endpoint.id
        try:
            yield client
        finally:
            await client.end_streams()


def _ended_with_client[**P, T](
    stream: Callable[Concatenate[Client, P], AsyncGenerator[T]],
) -> Callable[Concatenate[Client, P], AsyncGenerator[T]]:
    """Have the client close this stream if its user did not.

    Otherwise Python closes all parts of the stream at once when the program ends, which fails with
    a traceback.
    """

    @wraps(stream)
    def begun(client: Client, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T]:
        generator = stream(client, *args, **kwargs)
        client.streams.add(generator)
        return generator

    return begun


class Client(ManagerCalls):
    """The cluster as seen from outside."""

    def __init__(
        self,
        links: Sequence[Link],
        client_id: ClientId,
        start: Start,
        *,
        patience: Patience = PATIENCE,
    ) -> None:
        super().__init__(links, patience)
        self._id = client_id
        self.member_id = NodeId("")
        """The id of this client's key among the cluster's members."""
        self.stand_in: Member | None = None
        """The name and rights of a client that is not a member, such as a git source."""
        self._sequence = 0
        self._tables = KnownTables()
        self._opened_at: Index | None = None
        self._unanswered: set[int] = set()
        self.streams: WeakSet[AsyncGenerator[Any]] = WeakSet()
        """The open streams of `watch` and similar calls, for `end_streams`."""
        limits = {"most_items": MAX_TOGETHER, "most_bytes": MAX_TOGETHER_BYTES}
        self._proposals = Batching["bytes | PutConfig", Outcome](
            self._propose_all, start, name="proposals", size_of=_size_of, **limits
        )
        self._lookups = Batching[Key, object | None](
            self._look_up_all, start, name="lookups", size_of=lambda _: ROW_BYTES, **limits
        )

    async def end_streams(self) -> None:
        """Close the streams that are still open, except those that a task still waits for."""
        for generator in list(self.streams):
            if isinstance(generator, AsyncGeneratorType) and not generator.ag_running:
                await generator.aclose()

    async def propose(self, command: Command) -> Outcome:
        """Carry out the command exactly once, and return its effects.

        Raises the error with which the cluster refuses the command, `Unavailable` if nothing was
        done, and `OutcomeUnknown` if the command may still be carried out.
        """
        if isinstance(command, Group):  # which cannot be in another one
            outcome = await self._propose_one(encode_command(command))
        else:
            waiting = command if isinstance(command, PutConfig) else encode_command(command)
            try:
                outcome = await self._proposals.put(waiting)
            except Denied:
                if not self.links[0].is_up:
                    raise  # no manager knows our key
                # Perhaps only another command in the same request was not allowed.
                outcome = await self._propose_one(encode_command(command))
        if outcome.error is not None:
            raise outcome.error
        return outcome

    async def row(self, table: Table, key: str) -> object | None:
        """Return one row, from a state that includes all changes acknowledged before this call.

        Raises `Unavailable` without a leader or quorum.
        """
        return await self._lookups.put((table, key))

    async def read(self, *tables: Table) -> View:
        """Return these tables, or all, from a state that includes all changes acknowledged before.

        Raises `Unavailable` without a leader or quorum.
        """
        while True:
            try:
                body = {**self._tables.asked(tables), "can_stream": True}  # for managers of 0.6
                reply = await self.call(Lane.DATA, "read", body, repeatable=True)
                if reply.body != {"stream": True}:
                    return decode_view(whole_of(reply))
                async with aclosing(self.watch(*tables)) as views:
                    return await anext(views)
            except Invalid as error:
                self._tables.forgo_new(error)

    @_ended_with_client
    async def watch(self, *tables: Table) -> AsyncGenerator[View]:
        """Yield the present state of these tables, or of all, then a newer one after every change.

        The stream moves to another manager when one fails, and never goes back to an older state.
        Raises `Unavailable` when no manager serves it any longer.
        """
        newest = Index(0)
        while True:
            chunks = self.chunks(Lane.DATA, "watch", lambda: self._tables.asked(tables))
            try:
                async with aclosing(chunks):
                    copy = WatchedCopy()
                    async for chunk in chunks:
                        view = copy.take(chunk.body, whole_of(chunk))
                        if view is not None and view.index >= newest:
                            newest = view.index
                            yield view
            except Invalid as error:
                self._tables.forgo_new(error)

    async def files(self, kind: FileKind) -> list[FileRow]:
        """Return all configs or secrets, by name, without their contents."""
        reply = await self.call(Lane.DATA, "files", {"kind": kind.value}, repeatable=True)
        return codec.decode(whole_of(reply), list[FileRow], lenient=True)

    @_ended_with_client
    async def watch_files(self, kind: FileKind) -> AsyncGenerator[list[FileRow]]:
        """Yield what `files` returns, then all of it again after every change.

        The stream moves to another manager when one fails.
        """
        body = {"kind": kind.value}
        async with aclosing(self.chunks(Lane.DATA, "files.watch", lambda: body)) as chunks:
            async for chunk in chunks:
                yield codec.decode(whole_of(chunk), list[FileRow], lenient=True)

    async def sealed(self, name: str, content: bytes, **fields: Any) -> PutSecret:
        """Return the command that stores this secret, with its content encrypted by a manager.

        `fields` are further attributes of the command. Raises `Invalid` if the content is too
        large.
        """
        reply = await self.call(
            Lane.DATA, "seal", {"name": name}, payloads=(content,), repeatable=True
        )
        match reply.body:
            case [bytes() as digest, str() as key_id]:
                sealed = whole_of(reply)
                return PutSecret(name=name, sealed=sealed, digest=digest, key_id=key_id, **fields)
            case _:
                raise codec.Undecodable("the manager did not seal it")

    async def managers(self) -> tuple[KnownManager, ...]:
        """Return the managers that the first one to answer knows, by name."""
        reply = await self.call(Lane.CONTROL, "managers", None, repeatable=True)
        return codec.decode(b"".join(reply.payloads), Roster, lenient=True).managers

    async def statuses(self, *, without: str | None = None) -> list[Answer]:
        """Return the status of each manager, by name.

        All are asked at the same time, except the one named `without`.
        """
        return await statuses_of([link for link in self.links if link.peer.name != without])

    @_ended_with_client
    async def log(
        self, *, start: Index | None = None, tail: int | None = None, follow: bool = False
    ) -> AsyncGenerator[LogLine]:
        """Yield the log from index `start` on, or its last `tail` entries. With `follow`, wait for
        further entries without end."""
        last: Index | None = None

        def body() -> dict[str, object]:
            if last is None:
                return {"from": start, "tail": tail, "follow": follow}
            return {"from": last + 1, "tail": None, "follow": follow}

        async with aclosing(self.chunks(Lane.DATA, "log", body)) as chunks:
            async for chunk in chunks:
                line = _log_line(chunk.body)
                last = line.index
                yield line

    async def elect(self, node_id: NodeId | None = None) -> Elected:
        """Hand leadership to that manager, or to the most suitable one."""
        reply = await self.call(Lane.CONTROL, "elect", {"node": node_id})
        elected: Elected = codec.structure(reply.body, Elected, lenient=True)
        return elected

    @_ended_with_client
    async def task_logs(
        self,
        task_id: TaskId,
        *,
        follow: bool = False,
        tail: int | None = None,
        since_ms: int | None = None,
    ) -> AsyncGenerator[TaskLines]:
        """Yield the output of a task.

        Raises `Unavailable` if its node cannot be reached, or is lost while its output is read.
        """
        body = {"task": task_id, "follow": follow, "tail": tail, "since_ms": since_ms}
        stream = self.chunks(Lane.BULK, "logs", lambda: body, resume=False)
        async with aclosing(stream) as chunks:
            async for chunk in chunks:
                lines: TaskLines = codec.structure(chunk.body, TaskLines, lenient=True)
                yield lines

    @asynccontextmanager
    async def pipe(self, task_id: TaskId, wish: PipeRequest) -> AsyncIterator[RemotePipe]:
        """Open a pipe to a running task, and close it at the end of the block.

        A command that is still running at that point is killed. Raises `NotFound` if there is no
        such task, `Unavailable` if its node cannot be asked, and the error with which its runtime
        refuses the pipe.
        """
        name = os.urandom(16).hex()
        body = {"pipe": name, "task": task_id, "wish": codec.unstructure(wish)}
        tries = Attempts(self.links, self._patience)
        async with AsyncExitStack() as stack:
            while (link := await tries.next()) is not None:
                try:
                    opened = link.stream(Lane.BULK, "pipe", body)
                    chunks = await stack.enter_async_context(opened)
                    async with asyncio.timeout(self._patience.limit_s):
                        await anext(chunks)
                except Unavailable as error:
                    await stack.aclose()
                    tries.note(link, error)
                except TimeoutError, StopAsyncIteration:
                    raise Unavailable(f"the node of task {task_id} opens no pipe") from None
                else:
                    yield RemotePipe(link, name, chunks)
                    return
        raise tries.error(repeatable=True)

    async def stats(self, node_id: NodeId, *, tasks: bool = True) -> NodeStats:
        """Return the resources that a node and its tasks use now.

        Without `tasks` only the host is measured, which takes no time. Raises `Unavailable` if the
        node cannot be asked.
        """
        body = {"node": node_id, "tasks": tasks}
        reply = await self.call(Lane.BULK, "stats", body, repeatable=True)
        measured: NodeStats = codec.structure(reply.body, NodeStats, lenient=True)
        return measured

    async def entry_status(self, node_id: NodeId) -> EntryStatus:
        """Return which routes the HTTP entry on this node has. Raises as `stats` does."""
        reply = await self.call(Lane.BULK, STATUS, {"node": node_id}, repeatable=True)
        plain = codec.loads(b"".join(reply.payloads))
        status: EntryStatus = codec.structure(plain, EntryStatus, lenient=True)
        return status

    # --- several commands in one request ----------------------------------------------------------

    async def _propose_all(self, asked: list[bytes | PutConfig]) -> Sequence[Outcome]:
        """Send all these commands in one request, and return their outcomes."""
        first = asked[0]
        if len(asked) > 1:
            encoded = group_of(asked)
        else:
            encoded = first if isinstance(first, bytes) else encode_command(first)
        outcome = await self._propose_one(encoded)
        if len(asked) == 1 or outcome.error is not None:
            return [outcome] * len(asked)
        return outcome.parts

    async def _propose_one(self, encoded: bytes) -> Outcome:
        """Send one request, and repeat it until it is answered."""
        self._sequence += 1
        sequence = self._sequence
        self._unanswered.add(sequence)
        try:
            if (opened_at := self._opened_at) is None:
                opened_at = self._opened_at = await self._begin()
            request = Request(
                client=self._id,
                sequence=sequence,
                acknowledged=min(self._unanswered) - 1,
                opened_at=opened_at,
            )
            reply = await self.call(Lane.DATA, "propose", proposal_of(encoded, request))
            self._turn_to(reply.payloads)
        finally:
            self._unanswered.discard(sequence)  # Answered, or nobody asks for it again.
        outcome = outcome_of(reply.body)
        if isinstance(outcome.error, SessionExpired):
            self._begin_anew()
        return outcome

    async def _begin(self) -> Index:
        """Return a log index that precedes all requests under this client's id."""
        reply = await self.call(Lane.DATA, "applied", None, repeatable=True)
        return Index(codec.structure(reply.body, int))

    def _begin_anew(self) -> None:
        """Continue under a new client id.

        The cluster has forgotten the old one, and refuses it for ever.
        """
        self._id = ClientId(digest_id("client", self._id, os.urandom(8)))
        self._opened_at = None

    async def _look_up_all(self, keys: list[Key]) -> Sequence[object | None]:
        pairs = [[table.value, key] for table, key in keys]
        body = {"keys": pairs, **MARKS}
        reply = await self.call(Lane.DATA, "rows", body, repeatable=True)
        match reply.payloads:
            case [rows, *leader]:
                self._turn_to(tuple(leader))
            case _:
                raise codec.Undecodable("an answer without rows")
        return looked_up(codec.decode(rows, Delta), keys)


def _size_of(waiting: bytes | PutConfig) -> int:
    return len(waiting if isinstance(waiting, bytes) else waiting.data)


def _log_line(body: object) -> LogLine:
    match body:
        case [int() as index, int() as term, int() | None as at_ms, str() as by, str() as words]:
            return LogLine(index=Index(index), term=Term(term), at_ms=at_ms, by=by, words=words)
        case _:
            raise codec.Undecodable(f"not a line of the log: {body!r:.200}")


def manager_peers(managers: Iterable[KnownManager]) -> list[Peer]:
    """Return the managers as peers."""
    role = PeerRole.MANAGER
    return [
        Peer(name=manager.name, role=role, public_key=manager.public_key, address=manager.address)
        for manager in managers
    ]
