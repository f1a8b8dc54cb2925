"""Whoever may not do something is refused by a real manager, counted, and disturbs nobody."""

import asyncio
from collections.abc import AsyncIterator, Callable, Container, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, get_args

import pytest
from attrs import evolve, frozen

from meshswarm import __version__
from meshswarm.cli.contexts.old_state import OldState
from meshswarm.client import Client, connected
from meshswarm.cluster.agents.sessions import HEARD, REMOVAL
from meshswarm.cluster.clients.needs import NEEDS
from meshswarm.cluster.consensus import wire
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.errors import Denied, KeyRefused, MeshswarmError, Unavailable
from meshswarm.features.autoscale.leader.autoscaler import Autoscaler
from meshswarm.features.entry.leader.dns import DnsKeeper
from meshswarm.features.vitals.leader import Vitals
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.frames import Type
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.limits import DEFAULT_LIMITS
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Reply
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import JoinRequest
from meshswarm.node import joining
from meshswarm.store.command_registry import REGISTRY
from meshswarm.store.commands import (
    Command,
    PutConfig,
    ScaleService,
    Simple,
    UpdateNode,
    encode_command,
)
from meshswarm.store.topics.backups import OpenPreview
from meshswarm.store.topics.members import RemoveMember, RevokeJoinToken
from meshswarm.store.view import Table
from tests.mesh.meeting import frames_of, name_of, push, stranger
from tests.support.lag import PATIENT, leader_and_laggard
from tests.support.managers import FAST, Manager, Managers, managers, until
from tests.support.patience import PATIENCE_S
from tests.support.samples import sample

PAIRS = {role: keys.generate() for role in AccessRole}
CLIENTS = tuple(
    Peer(name=role.value, role=PeerRole.CLIENT, public_key=pair.public, access=Access(role=role))
    for role, pair in PAIRS.items()
)
WORKER = keys.generate()
MEMBERS = (*CLIENTS, Peer(name="w1", role=PeerRole.WORKER, public_key=WORKER.public))

STEADY = evolve(FAST, election_timeout_ms=3_000)
"""So that no pause of a busy machine changes the leader, and every other change is seen."""


class Reports:
    """The numbers of the heartbeat reports that each manager gets from each other one."""

    def __init__(self, cluster: Managers) -> None:
        self.cluster = cluster
        self.got: dict[tuple[str, str], list[int]] = {}
        for member in cluster.members:
            assert member.endpoint is not None
            handlers = member.endpoint._site.notifies._by_name
            handler, roles = handlers[HEARD]
            handlers[HEARD] = (partial(self._take, member.name, handler), roles)

    def _take(
        self, to: str, handler: Callable[..., None], peer: Peer, body: dict[str, int], *rest: object
    ) -> None:
        self.got.setdefault((peer.name, to), []).append(body["sequence"])
        handler(peer, body, *rest)

    async def go_on(self) -> None:
        """Wait for further reports on each way."""
        before = {way: len(numbers) for way, numbers in self.got.items()}
        ways = len(self.cluster.members) * (len(self.cluster.members) - 1)
        await until(
            lambda: (
                len(self.got) == ways
                and all(before.get(way, 0) + 3 < len(numbers) for way, numbers in self.got.items())
            )
        )


@asynccontextmanager
async def undisturbed(tmp_path: Path) -> AsyncIterator[tuple[Managers, Manager]]:
    """Three managers and their leader. At the end, no report between them may be missing, and the
    leader and its followers must be the same, in the same term."""
    async with managers(tmp_path, settings=STEADY, clients=MEMBERS) as cluster:
        leader = await cluster.leads()
        reports = Reports(cluster)
        await reports.go_on()
        reports.got.clear()
        before = standings(cluster)
        yield cluster, leader
        await reports.go_on()
        for numbers in reports.got.values():
            assert numbers == [*range(numbers[0], numbers[0] + len(numbers))]
        assert before == standings(cluster)


def standings(cluster: Managers) -> dict[str, tuple[object, ...]]:
    """The role, leader and term of each manager."""
    reports = {member.name: status_of(member) for member in cluster.members}
    keys_ = ("raft_state", "leader", "term")
    return {name: tuple(report[key] for key in keys_) for name, report in reports.items()}


def status_of(manager: Manager) -> dict[str, Any]:
    """The row of this manager in `cluster status -o json`."""
    assert manager.manager_node is not None
    return manager.manager_node.status()


@asynccontextmanager
async def link_of(pair: KeyPair, manager: Manager) -> AsyncIterator[Link]:
    async with Endpoint(pair, name="me", incarnation=1).opened() as endpoint:
        yield endpoint.link(manager.peer)


def verbs_of(
    manager: Manager, is_meant: Callable[[Container[PeerRole]], bool]
) -> list[tuple[str, bool]]:
    """Return the calls and streams whose roles are meant, each with whether it is a stream."""
    assert manager.endpoint is not None
    site = manager.endpoint._site
    return [
        (name, handlers is site.streams)
        for handlers in (site.calls, site.streams)
        for name, (_, roles) in handlers._by_name.items()
        if is_meant(roles)
    ]


def dropped(manager: Manager, cause: str) -> int:
    return status_of(manager)["metrics"]["dropped"][cause]


async def is_denied(link: Link, method: str, body: object = None, *, streams: bool = False) -> bool:
    """Whether a request is refused for want of rights. The others fail, as they ask for nothing."""
    try:
        if not streams:
            await link.call(Lane.DATA, method, body, timeout_s=PATIENCE_S)
            return False
        async with link.stream(Lane.DATA, method, body) as chunks:
            await anext(chunks)
    except Denied:
        return True
    except MeshswarmError:
        return False
    return False


# --- roles of clients -----------------------------------------------------------------------------


async def test_each_role_may_use_the_calls_and_streams_of_the_table(tmp_path: Path) -> None:
    async with undisturbed(tmp_path) as (_, leader):
        assert leader.manager_node is not None
        assert leader.endpoint is not None
        Autoscaler(leader.manager_node, leader.endpoint, [])  # as `node` does; it registers a call
        Vitals(leader.manager_node, leader.endpoint, None, tmp_path)
        DnsKeeper(leader.manager_node, leader.endpoint)
        verbs = verbs_of(leader, lambda roles: PeerRole.CLIENT in roles)
        assert NEEDS.keys() - {"unlock"} == {name for name, _ in verbs}, "a locked one unlocks"
        refused = 0
        for role in AccessRole:
            async with link_of(PAIRS[role], leader) as link:
                for name, streams in verbs:
                    may = role.includes(NEEDS[name].role)
                    assert may is not await is_denied(link, name, streams=streams), (role, name)
                    refused += not may
        assert refused == dropped(leader, "not_allowed") > 0


async def test_each_role_may_propose_the_commands_of_the_registry(tmp_path: Path) -> None:
    async with undisturbed(tmp_path) as (_, leader):
        refused = 0
        for role in (AccessRole.DEPLOY, AccessRole.VIEW):
            async with link_of(PAIRS[role], leader) as link:
                for kind in get_args(Simple):
                    body = [encode_command(sample(kind)), None]
                    # A preview also needs an admin's grant, which these keys lack.
                    may = role.includes(REGISTRY[kind].needs) and kind is not OpenPreview
                    assert may is not await is_denied(link, "propose", body), (role, kind)
                    refused += not may
        assert refused == dropped(leader, "not_allowed") > 0


async def test_who_may_look_sees_everything_but_secrets(tmp_path: Path) -> None:
    async with managers(tmp_path, 1, clients=MEMBERS) as cluster:
        await cluster.leads()
        peers = [member.peer for member in cluster.members]
        async with connected(PAIRS[AccessRole.DEPLOY], name="deploy", managers=peers) as client:
            await client.propose(PutConfig(name="motd", data=b"hello"))
            await client.propose(await client.sealed("key", b"secret"))
            assert {"key"} == set((await client.read()).secrets)
        async with connected(PAIRS[AccessRole.VIEW], name="view", managers=peers) as client:
            view = await client.read()
            assert ({"motd"}, set(), set()) == (
                set(view.configs),
                set(view.secrets),
                set(view.secrets_keys),
            )
            with pytest.raises(Denied, match="listing secrets needs the role deploy"):
                await client.read(Table.SECRETS)
            with pytest.raises(Denied):
                await client.row(Table.SECRETS, "key")
            assert not (await anext(client.watch())).secrets
            assert not (await OldState(client).read()).secrets


async def test_a_refused_command_does_not_take_others_with_it(tmp_path: Path) -> None:
    """A client sends in one request what was proposed while it waited."""
    async with managers(tmp_path, 1, clients=MEMBERS) as cluster:
        await cluster.leads()
        peers = [member.peer for member in cluster.members]
        pair = PAIRS[AccessRole.DEPLOY]
        async with (
            connected(pair, name="deploy", managers=peers) as client,
            asyncio.TaskGroup() as group,
        ):
            wanted = [PutConfig(name=f"c{number}", data=b"") for number in range(5)]
            wanted.insert(3, sample(UpdateNode))
            tasks = [group.create_task(_result_of(client, command)) for command in wanted]
            assert ["", "", "", "denied", "", ""] == [await task for task in tasks]


async def _result_of(client: Client, command: Simple) -> str:
    try:
        await client.propose(command)
    except MeshswarmError as error:
        return error.code
    return ""


# --- whoever is no client -------------------------------------------------------------------------


@frozen
class Sender:
    """What a process with this key sends, under the name of a connection that `claims` a key."""

    cause: str
    frames: list[bytes]
    pair: KeyPair = WORKER
    claims: KeyPair | None = None


def senders(leader: Manager, other: Manager) -> Iterator[Sender]:
    """Everything that a manager must refuse, each with the cause under which it is counted."""
    assert leader.endpoint is not None
    handlers = leader.endpoint._site.notifies._by_name
    for_managers = [name for name, (_, roles) in handlers.items() if PeerRole.WORKER not in roles]
    assert {wire.KIND, HEARD} <= {*for_managers}
    hello, stranger_keys = frames_of(Type.HELLO), keys.generate()
    raft = frames_of(Type.NOTIFY, name=wire.KIND, body=["append", 1])
    (whole,) = frames_of(Type.CALL, name="status", body={"a": "b" * 100})
    deep = b"\x87\x01\x05\x01\x01\x00\x61x" + b"\x81" * 100_000 + b"\x00"
    yield Sender("refused_key", hello, stranger_keys)
    yield Sender("spoofed", hello, claims=other.keys)
    yield Sender("spoofed", raft, claims=other.keys)
    for sequence, name in enumerate(for_managers, start=1):
        yield Sender("not_allowed", frames_of(Type.NOTIFY, sequence=sequence, name=name, body=[]))
    yield Sender("bad_frame", [b"x" * (DEFAULT_LIMITS.header_bytes_max + 1)])
    yield Sender("bad_frame", [b"x" * (DEFAULT_LIMITS.payload_bytes_max + 1)])
    yield Sender("bad_frame", [whole, *[b""] * (DEFAULT_LIMITS.payloads_max + 1)])
    yield Sender("bad_frame", [deep])
    yield Sender("bad_frame", [whole[:-1]])
    yield Sender("bad_frame", [whole[:9]])


async def test_foreign_false_and_broken_messages_are_counted_and_disturb_nobody(
    tmp_path: Path,
) -> None:
    async with undisturbed(tmp_path) as (cluster, leader):
        other = next(member for member in cluster.members if member is not leader)
        for sender in senders(leader, other):
            name, before = name_of(sender.claims or sender.pair), dropped(leader, sender.cause)
            with stranger(leader.address, leader.keys.public, sender.pair, name) as raw:
                if sender.cause != "refused_key":  # such a connection never takes a message
                    await push(raw, sender.frames)
                await until(lambda cause=sender.cause, past=before: past < dropped(leader, cause))


@pytest.mark.parametrize("role", [PeerRole.WORKER, PeerRole.CLIENT])
async def test_nobody_uses_what_is_for_others(tmp_path: Path, role: PeerRole) -> None:
    """Such as the calls among managers, which carry votes, snapshots and forwarded commands."""
    pair = WORKER if role is PeerRole.WORKER else PAIRS[AccessRole.ADMIN]
    async with undisturbed(tmp_path) as (_, leader), link_of(pair, leader) as link:
        for_others = verbs_of(leader, lambda roles: role not in roles)
        assert {wire.SNAPSHOT, wire.SNAPSHOT_CHUNK} <= {name for name, _ in for_others}
        for name, streams in for_others:
            assert await is_denied(link, name, streams=streams), name
        assert len(for_others) == dropped(leader, "not_allowed")


async def propose(manager: Manager, *commands: Command) -> None:
    assert manager.manager_node is not None
    for command in commands:
        await manager.propose(command)


async def test_a_revoked_token_lets_nobody_in(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with undisturbed(tmp_path) as (_, leader):
        assert leader.endpoint is not None
        revoked, other = (TokenContent.new([leader.peer]) for _ in range(2))
        await propose(leader, *(token.command(NodeRole.MANAGER) for token in (revoked, other)))
        await propose(leader, RevokeJoinToken(token_id=revoked.id))
        with pytest.raises(Denied, match="no such join token: it was revoked"):
            await join(revoked)
        assert 1 == dropped(leader, "not_allowed")
        await propose(leader, RevokeJoinToken(token_id=other.id))
        await until(lambda: not leader.endpoint._joiners.are_admitted)
        before = dropped(leader, "refused_key")
        monkeypatch.setattr(joining, "REFUSED_S", 0.0)
        with pytest.raises(Denied, match="lets no new hosts in: the token has expired") as raised:
            await join(other)
        assert isinstance(raised.value.__cause__, KeyRefused)  # `node join` then names an old key
        assert before < dropped(leader, "refused_key")


async def test_a_host_asks_the_other_managers_if_one_lacks_its_token(tmp_path, monkeypatch):
    monkeypatch.setattr(joining, "REFUSED_S", 0.0)
    monkeypatch.setattr(joining, "CALL_S", PATIENCE_S)
    async with managers(tmp_path, settings=PATIENT) as cluster:
        leader, follower = await leader_and_laggard(cluster)
        token, pair = TokenContent.new([follower.peer, leader.peer]), keys.generate()
        await leader.propose(token.command(NodeRole.WORKER))
        await until(lambda: leader.endpoint._joiners.are_admitted)
        await asyncio.to_thread(joining.ask_to_join, token, pair, "new", "", PATIENCE_S)
        assert pair.id in (await leader.read()).members


async def test_a_host_that_joins_without_a_quorum_is_told_so(tmp_path):
    async with managers(tmp_path, 2) as cluster:
        await cluster.leads()
        stays, lost = cluster.members
        token = TokenContent.new([stays.peer, lost.peer])
        await stays.propose(token.command(NodeRole.WORKER))
        await until(lambda: stays.endpoint._joiners.are_admitted)
        await lost.stop()
        await until(lambda: stays.role == "Disconnected")
        with pytest.raises(Unavailable, match=r"cannot let a host in now: .* no quorum"):
            await asyncio.to_thread(joining.ask_to_join, token, keys.generate(), "new", "", 2.0)


async def test_a_client_asks_another_manager_if_one_does_not_know_it_yet(tmp_path: Path) -> None:
    """Also while a token lets unknown keys connect."""
    async with managers(tmp_path) as cluster:
        leader = await cluster.leads()
        peers, pair = [member.peer for member in cluster.members], keys.generate()
        await propose(leader, TokenContent.new(peers).command(NodeRole.WORKER))
        endpoints = [member.endpoint for member in cluster.members]
        await until(lambda: all(endpoint._joiners.are_admitted for endpoint in endpoints))
        async with connected(pair, name="new", managers=peers) as client:
            with pytest.raises(Denied, match="no manager knows the key of this client"):
                await client.read()
            known = Peer(name="new", role=PeerRole.CLIENT, public_key=pair.public)
            for behind in cluster.members:
                for member in cluster.members:
                    member.endpoint.set_peers(peers if member is behind else [*peers, known])
                assert (await client.read()).join_tokens


async def join(token: TokenContent) -> None:
    """Ask to join, as `meshswarm node join` does."""
    request = JoinRequest(
        token_id=token.id, secret=token.secret, name="late", address="late:1", version=__version__
    )
    await joining._ask(token, keys.generate(), request, PATIENCE_S)


async def test_a_removed_node_and_a_removed_client_are_cut_off(tmp_path: Path) -> None:
    async with undisturbed(tmp_path) as (cluster, leader):
        peers = [member.peer for member in cluster.members]
        admin = PAIRS[AccessRole.ADMIN]
        gone = {WORKER.id, admin.id}
        async with (
            connected(admin, name="admin", managers=peers) as client,
            link_of(WORKER, leader) as link,
        ):
            watch = client.watch(Table.CONFIGS)
            await anext(watch)
            assert not await is_denied(link, "status")
            await until(lambda: gone.issubset(leader.manager_node.driver.feed.view.members))
            # A valid token lets unknown keys connect, but not removed ones.
            await propose(leader, TokenContent.new(peers).command(NodeRole.WORKER))
            await propose(leader, *(RemoveMember(member_id=node_id) for node_id in gone))
            with pytest.raises(Denied, match="the key of admin was removed"):
                await anext(watch)
            sites = [member.endpoint._site for member in cluster.members]
            await until(lambda: all(gone <= site.removed for site in sites))
            await until(lambda: WORKER.id in leader.endpoint._joiners.present)
            with pytest.raises(KeyRefused, match="`status` is for members"):
                await link.call(Lane.DATA, "status", timeout_s=PATIENCE_S)
            assert Reply(0) == await link.call(Lane.DATA, REMOVAL, timeout_s=PATIENCE_S)
            with pytest.raises(Denied, match="no manager knows the key of this client"):
                await client.propose(ScaleService(service_id=sample(str), replicas=1))
        assert 1 <= dropped(leader, "refused_key")


async def test_no_handler_of_a_manager_is_for_joiners_by_mistake(tmp_path: Path) -> None:
    async with managers(tmp_path, 1) as cluster:
        leader = await cluster.leads()
        assert leader.endpoint is not None
        site = leader.endpoint._site
        tables = (site.calls._by_name, site.streams._by_name, site.notifies._by_name)
        for_joiners = {
            name
            for table in tables
            for name, (_, roles) in table.items()
            if PeerRole.JOINER in roles
        }
        assert for_joiners <= {"join"}
        for_removed = {
            name
            for table in tables
            for name, (_, roles) in table.items()
            if PeerRole.REMOVED in roles
        }
        assert {REMOVAL} == for_removed
