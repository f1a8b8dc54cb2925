"""Answer clients and other managers: propose, read, watch, status and log.

Every handler works on any manager. Requests that need the leader go through `proposals`, and those
that need an agent through `relay`.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing

from meshswarm.answers import FileRow
from meshswarm.cluster.change_feed import ALL
from meshswarm.cluster.clients.history import History
from meshswarm.cluster.clients.needs import NEEDS, check_keys, visible
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import FORWARD, HAND_OVER, READ_INDEX, Proposals
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.text_codes import UNKNOWN_TABLE
from meshswarm.ids import NodeId
from meshswarm.mesh.batching import Batching
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import EVERYONE, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts
from meshswarm.model.access import Access
from meshswarm.model.file import FileKind
from meshswarm.model.image import DAMAGED
from meshswarm.store.command_access import Touched, check_command, check_stacks
from meshswarm.store.commands import Command, RegisterNode, ReportTasks, decode_command, group_of
from meshswarm.store.feed import Delta, delta_of, shares_of
from meshswarm.store.guards.variables import readable_delta, readable_view
from meshswarm.store.handlers.files import listing
from meshswarm.store.log_entry import Request as Name
from meshswarm.store.log_entry import request_of
from meshswarm.store.news import without_news
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.backups import RecordArchive
from meshswarm.store.topics.members import RemoveMember
from meshswarm.store.topics.nodes import (
    AnnounceRestart,
    AnnounceShutdown,
    RecordNodeEvent,
    ReportSymptoms,
)
from meshswarm.store.topics.volume_groups import GroupReport
from meshswarm.store.topics.volumes import ClaimTransfer, ReportTransfer
from meshswarm.store.versions import too_old
from meshswarm.store.view import Key, Table, View
from meshswarm.store.view_encoding import framed, view_slices

DELTA_ROWS = 100
"""How many rows a watcher gets in one chunk. Encoding them takes one turn of the event loop."""

BYTES_PER_TURN = 32 << 10
"""How many bytes of agents' commands are decoded in one turn of the event loop, in about 3 ms."""

CALLS_PER_TURN = 50
"""How many commands of agents are decoded in one turn of the event loop."""

REPORTS_TOGETHER = 100
"""The largest number of agents' reports in one log entry."""

REPORTS_TOGETHER_BYTES = 32 << 10
"""The approximate size of such an entry. Applying it and answering its agents takes one turn of the
event loop, about 10 ms."""

MAX_READ_TASKS = 10_000
"""The most tasks in the answer to one call. Encoding many more would take longer than a client
waits for an answer; a stream may take any time."""

GATHER_S = 0.05
"""The time between two deltas that a watcher gets. Changes in between are sent together."""

FILES_GATHER_S = 0.5
"""The time between two lists of configs or secrets that a watcher gets. Each list is computed anew
from all users of the files."""

FILE_TABLES = frozenset(
    {
        Table.CONFIGS,
        Table.SECRETS,
        Table.KEPT_FILES,
        Table.SERVICES,
        Table.REVISIONS,
        Table.ROLLOUTS,
        Table.TASKS,
    }
)
"""The tables from which the lists of configs and secrets are computed."""

ANYONE = EVERYONE
USERS = frozenset({PeerRole.CLIENT, PeerRole.MANAGER})
MANAGERS = frozenset({PeerRole.MANAGER})


class RpcHandlers:
    """Registers a manager's calls and streams on its endpoint."""

    def __init__(
        self,
        driver: Driver,
        proposals: Proposals,
        history: History,
        endpoint: Endpoint,
        managers: Callable[[NodeId], Peer | None],
        status: Callable[[], dict[str, object]],
        encryption: SecretEncryption,
        name: str,
        imported: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._driver = driver
        self._proposals = proposals
        self._history = history
        self._managers = managers
        self._status = status
        self._encryption = encryption
        self._turns = driver.feed.turns
        self._name = name
        self._imported = imported
        endpoint.set_needs(NEEDS)
        self._reports = Batching[tuple[bytes, str], Outcome](
            self._submit_reports,
            endpoint.start,
            name="reports",
            size_of=lambda report: len(report[0]),
            most_items=REPORTS_TOGETHER,
            most_bytes=REPORTS_TOGETHER_BYTES,
        )
        endpoint.on_call("propose", self._propose, roles=ANYONE)
        endpoint.on_call(FORWARD, self._append, roles=MANAGERS)
        endpoint.on_call(READ_INDEX, self._read_index, roles=MANAGERS)
        endpoint.on_call(HAND_OVER, self._hand_over, roles=MANAGERS)
        endpoint.on_call("files", self._files, roles=USERS)
        endpoint.on_call("seal", self._seal, roles=USERS)
        endpoint.on_call("read", self._read, roles=USERS)
        endpoint.on_call("rows", self._rows, roles=USERS)
        endpoint.on_call("status", self._tell_status, roles=ANYONE)
        endpoint.on_call("applied", self._tell_applied, roles=ANYONE)
        endpoint.on_call("elect", self._elect, roles=USERS)
        endpoint.on_stream("read.old", self._read_old, roles=USERS)
        endpoint.on_stream("watch", self._watch, roles=USERS)
        endpoint.on_stream("files.watch", self._watch_files, roles=USERS)
        endpoint.on_stream("log", self._log, roles=USERS)

    # --- commands -----------------------------------------------------------------------------

    async def _propose(self, request: Request) -> Reply:
        """Carry out a command of a client or agent. If it is refused, the outcome says why."""
        command, name = _proposal(request)
        value: Command | None = None
        if request.peer.role is not PeerRole.CLIENT or request.peer.access != Access():
            await self._turns.next(max(len(command) / BYTES_PER_TURN, 1 / CALLS_PER_TURN))
            value = decode_command(command)
            await self._check_proposer(request.peer, value)
        if isinstance(value, ReportTasks) and name is None:
            outcome = await self._reports.put((command, request.peer.name))
        else:
            outcome = await self._proposals.submit(command, name, request.peer.name)
        return Reply(outcome.encoded(), self._elsewhere())

    async def _check_proposer(self, peer: Peer, command: Command) -> None:
        """Raise `Denied` if this agent or client may not propose the command."""
        if peer.role is not PeerRole.CLIENT:
            _check_agent(peer, command)
            return
        # This manager may be behind the change that created an object of the command.
        check_command(command, peer.name, peer.access, await self._proposals.read())

    async def _submit_reports(self, reports: list[tuple[bytes, str]]) -> Sequence[Outcome]:
        """Put the reports of several agents into one log entry."""
        if len(reports) == 1:
            ((command, by),) = reports
            return [await self._proposals.submit(command, None, by)]
        group = group_of([command for command, _ in reports])
        outcome = await self._proposals.submit(group, None, self._name)
        return outcome.parts if outcome.error is None else [outcome] * len(reports)

    def _elsewhere(self) -> tuple[bytes, ...]:
        """Return the id of another leader, if there is one, so that the client can ask it
        directly."""
        core = self._driver.core
        return () if core.leader in (None, core.id) else (str(core.leader).encode(),)

    async def _append(self, request: Request) -> Reply:
        """Append a command that another manager has forwarded to this leader."""
        outcome = await self._proposals.append(*_forwarded(request))
        return Reply(outcome.encoded())

    async def _read_index(self, request: Request) -> Reply:
        return Reply(await self._driver.confirmed_index())

    async def _hand_over(self, request: Request) -> Reply:
        match request.body:
            case [None | str() as target]:
                node = None if target is None else NodeId(target)
                return Reply(list(await self._proposals.hand_over_here(node)))
            case _:
                raise Invalid("a transfer of leadership must name a node or null")

    async def _elect(self, request: Request) -> Reply:
        match request.body:
            case {"node": None}:
                target = None
            case {"node": str() as node}:
                target = NodeId(node)
            case _:
                raise Invalid("an election must name a node or null")
        leader, term = await self._proposals.hand_over(target)
        peer = self._managers(leader)
        return Reply({"leader": peer.name if peer else leader, "term": term})

    async def _seal(self, request: Request) -> Reply:
        """Encrypt a secret's content, so that the client can propose it."""
        match request.body, request.payloads:
            case {"name": str() as name}, (bytes() as content,):
                # The digest in the answer tells whether a guess of the content is right.
                peer, secret = request.peer, Touched("secret", name)
                if peer.access.stacks:
                    await self._proposals.read()
                check_stacks([secret], peer.name, peer.access, self._driver.feed.view)
                sealed = await self._encryption.seal(name, content)
                return Reply([sealed.digest, sealed.key_id], (sealed.sealed,))
            case _:
                raise Invalid("a request to encrypt a secret must have its name and content")

    # --- views --------------------------------------------------------------------------------

    async def _current(self, tables: frozenset[Table]) -> View:
        """Return a view in which these tables are up to date. Raises `Unavailable`."""
        await self._proposals.read()
        if tables & {Table.MEMBERS, Table.CLUSTER_DEFAULTS} and self._imported is not None:
            await self._imported()
        return self._driver.feed.view

    async def _read(self, request: Request) -> Reply:
        """Return a copy of the tables, or tell the client to stream a large one."""
        tables = visible(request.peer, _tables(request.body))
        _refuse_old_client(request)
        view = await self._current(tables)
        if Table.TASKS in tables and len(view.tasks) > MAX_READ_TASKS:
            return Reply({"stream": True})
        parts = [part async for part in self._copied(view, tables, request)]
        return Reply(None, in_parts(b"".join(parts)))

    async def _read_old(self, request: Request) -> AsyncIterator[Chunk]:
        """Stream this manager's name, then the tables as it knows them, without asking a leader."""
        tables, view = visible(request.peer, _tables(request.body)), self._driver.feed.view
        if not view.index:  # a new or wiped disk says nothing about the cluster
            raise Unavailable(f"{self._name} has no data yet")
        yield Chunk(self._name)
        async for part in self._copied(view, tables, request):
            yield Chunk(None, (part,))

    async def _rows(self, request: Request) -> Reply:
        keys = _keys(request.body)
        check_keys(request.peer, keys)
        _refuse_old_client(request)
        rows = codec.unstructure(_delta_for(request, await self._proposals.read(), keys, ALL))
        return Reply(None, (codec.dumps_in_order(rows), *self._elsewhere()))

    async def _files(self, request: Request) -> Reply:
        """Return all configs or secrets, without their contents."""
        kind = _file_kind(request)
        view = readable_view(await self._proposals.read(), request.peer.access)
        return Reply(None, (codec.encode(listing(view, kind)),))

    async def _watch_files(self, request: Request) -> AsyncIterator[Chunk]:
        """Stream the list of all configs or secrets whenever it changes."""
        kind = _file_kind(request)
        sent: list[FileRow] | None = None
        await self._proposals.read()
        with self._driver.feed.watching(FILE_TABLES) as watch:
            while True:
                await watch.wait()
                rows = listing(readable_view(watch.take()[0], request.peer.access), kind)
                if rows != sent:
                    sent = rows
                    yield Chunk(None, (codec.encode(rows),))
                await asyncio.sleep(FILES_GATHER_S)

    async def _watch(self, request: Request) -> AsyncIterator[Chunk]:
        """Stream a copy of the tables, then deltas. A watcher that lags gets a new copy."""
        tables = visible(request.peer, _tables(request.body))
        _refuse_old_client(request)
        await self._current(tables)
        with self._driver.feed.watching(tables) as watch:
            while True:
                await watch.wait()
                changes = self._pieces(*watch.take(), tables, request)
                async with aclosing(changes) as pieces:
                    async for piece in pieces:
                        yield piece

    async def _pieces(
        self, view: View, keys: frozenset[Key] | None, tables: frozenset[Table], request: Request
    ) -> AsyncGenerator[Chunk]:
        """Yield the pieces that bring a watcher's copy up to this view."""
        if keys is None:
            async for part in self._copied(view, tables, request):
                yield Chunk(["copy", False], (part,))
            yield Chunk(["copy", True])
            return
        last: list[Key] = []
        for share in shares_of(view, keys, tables, DELTA_ROWS):
            if last:
                yield _delta(_delta_for(request, view, last, tables), is_whole=False)
            last = share
            await self._turns.next()
        if last:
            yield _delta(_delta_for(request, view, last, tables), is_whole=True)
            await asyncio.sleep(GATHER_S)

    async def _copied(
        self, view: View, tables: frozenset[Table], request: Request
    ) -> AsyncIterator[bytes]:
        """Yield the peer's copy of the tables, a few milliseconds of work in each turn of the loop.

        Large tables take seconds, and a leader has other work meanwhile.
        """
        await self._turns.next()
        readable = readable_view(view, request.peer.access, tables)
        for part in view_slices(readable, tables, None if _is_current(request) else without_news):
            yield framed(part)
            await self._turns.next()

    async def _tell_applied(self, request: Request) -> Reply:
        """Return the last log index that this manager has applied. All later requests of a new
        client get higher indexes."""
        return Reply(int(self._driver.feed.view.index))

    async def _tell_status(self, request: Request) -> Reply:
        return Reply(self._status())

    # --- logs ---------------------------------------------------------------------------------

    async def _log(self, request: Request) -> AsyncIterator[Chunk]:
        """Stream the replicated log in words."""
        match request.body:
            case {
                "from": None | int() as first,
                "tail": None | int() as tail,
                "follow": bool() as follow,
            }:
                pass
            case _:
                raise Invalid("a request for the log must have from, tail and follow")
        async for line in self._history.lines(first, tail, follow):
            if not request.peer.access.stacks or line[3] == request.peer.name:
                yield Chunk(line)


def _refuse_old_client(request: Request) -> None:
    """Raise `Denied` if the request lacks the mark that clients send from release 0.6 on.

    Older clients cannot decode all rows, and their deploys would drop what they do not know.
    """
    if not (isinstance(request.body, dict) and "knows_problems" in request.body):
        raise Denied("this client is too old for the cluster: upgrade meshswarm on this machine")


def _is_current(request: Request) -> bool:
    """Return whether the client can decode what this release adds to the rows."""
    return isinstance(request.body, dict) and "release" in request.body


def _delta_for(
    request: Request, view: View, keys: Iterable[Key], tables: frozenset[Table]
) -> Delta:
    """Return the delta of these rows as the peer may read it, and can."""
    delta = readable_delta(delta_of(view, keys, tables), view, request.peer.access)
    return delta if _is_current(request) else without_news(delta)


def _delta(delta: Delta, *, is_whole: bool) -> Chunk:
    """Return a watcher's next piece. The last piece of a change completes the watcher's copy."""
    return Chunk(["delta", is_whole], in_parts(codec.dumps_in_order(codec.unstructure(delta))))


def _file_kind(request: Request) -> FileKind:
    """Return the kind of files to list. Raises `Denied` if the peer may not see them."""
    match request.body:
        case {"kind": ("config" | "secret") as kind}:
            visible(request.peer, frozenset({_TABLES[f"{kind}s"]}))
            return FileKind(kind)
        case _:
            raise Invalid("the kind of files must be config or secret")


def _tables(body: object) -> frozenset[Table]:
    match body:
        case {"tables": [*names]}:
            return frozenset(_table(name) for name in names)
        case _:
            raise Invalid("the request must name its tables")


def _keys(body: object) -> set[Key]:
    match body:
        case {"keys": [*pairs]}:
            keys: set[Key] = set()
            for pair in pairs:
                match pair:
                    case [str() as table, str() as key]:
                        keys.add((_table(table), key))
                    case _:
                        raise Invalid(f"not a table and a key: {pair!r:.100}")
            return keys
        case _:
            raise Invalid("the request must have the keys of rows")


def _table(name: object) -> Table:
    table = _TABLES.get(name) if isinstance(name, str) else None
    if table is None:
        raise Invalid(f"{UNKNOWN_TABLE}{name!r:.100}; there are {', '.join(sorted(_TABLES))}")
    return table


_TABLES = {table.value: table for table in Table}


def _proposal(request: Request) -> tuple[bytes, Name | None]:
    """Return the command of a client or an agent, and the request that it belongs to."""
    match request.body:
        case [bytes() as command, name]:
            return command, request_of(name)
        case _:
            raise Invalid("a proposal is [command, request name]")


def _forwarded(request: Request) -> tuple[bytes, Name | None, str]:
    """Return the command that another manager forwards, its request, and its proposer."""
    match request.body, request.payloads:
        case [name, str() as by], [bytes() as command]:
            return command, request_of(name), by
        case _:
            raise Invalid("a forwarded proposal is [request name, by] and the command")


def _check_agent(peer: Peer, command: Command) -> None:
    """Raise `Denied` if an agent proposes a command about another node, or is too old."""
    if isinstance(command, RemoveMember) and command.member_id == peer.id:
        return  # the node leaves the cluster
    if isinstance(command, RecordNodeEvent) and (command.node_id, command.event) == (
        peer.id,
        DAMAGED,
    ):
        return
    if not isinstance(
        command,
        RegisterNode
        | ReportTasks
        | AnnounceRestart
        | AnnounceShutdown
        | ReportSymptoms
        | ClaimTransfer
        | ReportTransfer
        | RecordArchive
        | GroupReport,
    ):
        raise Denied(f"agents may not propose `{type(command).__name__}`", where=peer.name)
    if command.node_id != peer.id:
        raise Denied(f"{peer.name} may only report about itself, not about node {command.node_id}")
    if isinstance(command, RegisterNode) and (
        reason := too_old(peer.name, command.description.meshswarm_version)
    ):
        raise Denied(reason)
