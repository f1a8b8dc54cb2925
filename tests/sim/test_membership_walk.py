"""A cluster grows from one manager to five and shrinks to one again, while clients write and the
network breaks at each step."""

import random
from collections.abc import Callable, Coroutine
from functools import partial

import pytest

from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.forecast.hosts import ELECTION_MS, Shape
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import SECRET_BYTES
from meshswarm.store.commands import Command
from meshswarm.store.topics.members import RemoveMember, SetMemberRole
from tests.support.joining_world import JoiningWorld, joining_hosts
from tests.support.seeds import sampled
from tools.sim import run

GRACE_MS = 2_000
"""How long the tasks of a removed node have to move."""

STEP_MS = 90_000
"""How long one change of the managers may take, with the partition."""

LOOK_MS = 100
WRITES = 1
"""How many commands of each user must be acknowledged during a step."""


class Walk:
    """The way of one seed from one manager to five and back."""

    def __init__(self, seed: int, listener: Listener | None = None) -> None:
        self.rng = random.Random(f"walk {seed}")
        shape = Shape(
            managers=1,
            spares=9,
            workers=0,
            clients=2,
            snapshot_entries=self.rng.choice((40, 200)),
            trailing_entries=self.rng.choice((1, 10, 50)),
            max_append_entries=self.rng.choice((2, 8, 4_096)),
            think_ms=3_000,
        )
        self.world = JoiningWorld(self.rng, shape, listener)
        self.managers = frozenset({NodeId("m1")})
        self.away: set[tuple[str, str]] = set()
        """The links that stay cut for several steps."""

    def go(self) -> None:
        """Walk the whole way. The checkers raise `Violation` if a rule is broken."""
        for size in (3, 5):
            while len(self.managers) < size:
                self.add(as_worker=self.rng.random() < 0.5)
        for old in (self.leader(), *sorted(self.managers - {self.leader()})):
            self.add(as_worker=False)
            self.remove(old)
        self.remove(self.leader())
        self.demote(self.rng.choice(sorted(self.managers)))
        self.demote(self.leader())
        self.demote(self.rng.choice(sorted(self.managers)))
        for user in self.world.users:
            user.rest()
        run._await_rest(self.world, self.world.strangers)
        self.world.end()

    # --- the steps ----------------------------------------------------------------------------

    def add(self, *, as_worker: bool) -> None:
        """Let the next host join as a manager, or as a worker that is promoted."""
        new = self.world.strangers[0]
        named = tuple(peer for peer in self.world.shared.managers if peer.id in self.managers)
        token = TokenContent(secret=self.rng.randbytes(SECRET_BYTES), managers=named)

        async def change() -> None:
            role = NodeRole.WORKER if as_worker else NodeRole.MANAGER
            await self.ask(token.command(role, uses=1))
            await self.world.join(new, token)
            if as_worker:
                await self.ask(SetMemberRole(node_id=new, role=NodeRole.MANAGER))

        self.step(f"add {new}{' as a worker' * as_worker}", new, change, self.managers | {new})

    def remove(self, old: NodeId) -> None:
        """Remove a manager for good."""
        command = RemoveMember(member_id=old, force=True, grace_ms=GRACE_MS)
        self.step(f"remove {old}", old, lambda: self.ask(command), self.managers - {old})

    def demote(self, old: NodeId) -> None:
        """Make a manager a worker."""
        command = SetMemberRole(node_id=old, role=NodeRole.WORKER)
        self.step(f"demote {old}", old, lambda: self.ask(command), self.managers - {old})

    async def ask(self, command: Command) -> None:
        """Repeat a command until it is not refused, as an operator does."""
        operator = self.world.operator
        while (outcome := await operator.propose(command)).error is not None:
            self.world.trace.log("refused", outcome.error.message)
            await operator.loop.sleep(500)

    def step(
        self,
        what: str,
        node: NodeId,
        change: Callable[[], Coroutine[object, object, None]],
        after: frozenset[NodeId],
    ) -> None:
        """Carry out a change of the managers during a partition, and wait for its end."""
        world, is_over = self.world, list[bool]()
        world.trace.log("step", f"{what}: {' '.join(sorted(after))}")

        async def carry_out() -> None:
            await change()
            is_over.append(True)

        world.operator.loop.spawn(carry_out())
        began_ms, written = world.clock.now_ms, self.written()
        cut_ms = began_ms + self.rng.randrange(1_500)
        healed_ms = cut_ms + self.rng.randrange(500, 5_000)
        world.clock.run_until(cut_ms)
        self.cut(node)
        world.clock.run_until(healed_ms)
        world.network.cuts = {*self.away}
        world.trace.log("healed", what)
        while True:
            left = self.unfinished(after)
            left += [] if is_over else ["the operator waits"]
            if (
                min(now - before for now, before in zip(self.written(), written, strict=True))
                < WRITES
            ):
                left.append("a user waits")
            if not left:
                break
            assert world.clock.now_ms < began_ms + STEP_MS, f"{what}: {'; '.join(left)}"
            world.clock.run_until(world.clock.now_ms + LOOK_MS)
        self.managers = after

    def cut(self, node: NodeId) -> None:
        """Cut some nodes off from the others, and from some of the users."""
        world, rng = self.world, self.rng
        up = [host.id for host in world.hosts.values() if host.is_up]
        half = rng.sample(up, max(1, len(up) // 2))
        inside: set[str] = {*rng.choice(([self.leader()], [node], [rng.choice(up)], half))}
        users = [user.id for user in world.users]
        inside |= {user for user in users if rng.random() < 0.3}
        world.network.cuts |= self.links_of(inside)
        world.trace.log("cut", " ".join(sorted(inside)))

    def links_of(self, inside: set[str]) -> set[tuple[str, str]]:
        """Return the links between these and all others, in both directions."""
        outside = {*self.world.hosts, *(user.id for user in self.world.users)} - inside
        pairs = {(a, b) for a in inside for b in outside}
        return pairs | {(b, a) for a, b in pairs}

    # --- what can be seen ---------------------------------------------------------------------

    def leader(self) -> NodeId:
        """Return the leader, as soon as there is one in the newest term."""
        while True:
            leaders = [manager for manager in self.world.managers() if manager.leads]
            if leaders:
                return max(leaders, key=lambda process: process.driver.core.term).id
            self.world.clock.run_until(self.world.clock.now_ms + LOOK_MS)

    def written(self) -> list[int]:
        """Return how many commands each user has sent. The next one follows an acknowledgement."""
        return [user._caller._sequence for user in self.world.users]

    def unfinished(self, managers: frozenset[NodeId]) -> list[str]:
        """Return what is missing until these nodes, and no others, manage the cluster."""
        world = self.world
        conf, rows = world.checkers.raft.conf, world.checkers.states.newest.members
        left = [f"{row.name} still leaves" for row in rows.values() if row.leaves]
        if (frozenset(conf.voters), conf.learners) != (managers, ()):
            left.append(f"the members of Raft are {conf.voters} and {conf.learners}")
        for host in world.hosts.values():
            row = rows.get(host.id)
            role = NodeRole.MANAGER if host.id in managers else NodeRole.WORKER
            if row is not None and not row.is_removed and (not host.is_up or host.role is not role):
                left.append(f"{host.id} does not run as a {role.value}")
        return left


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled([1, 2]))
def test_from_one_manager_to_five_and_back_with_a_partition_at_each_step(seed: int) -> None:
    with joining_hosts():
        Walk(seed).go()


@pytest.mark.slow
def test_a_manager_that_was_cut_off_hears_a_leader_that_joined_meanwhile() -> None:
    with joining_hosts():
        walk = Walk(1)
        for as_worker in (False, False):
            walk.add(as_worker=as_worker)
        behind, world = NodeId("m3"), walk.world
        walk.away = walk.links_of({behind})
        world.network.cuts |= walk.away
        walk.add(as_worker=True)
        while (leader := walk.leader()) != "m4":
            old = next(manager for manager in world.managers() if manager.id == leader)
            old.carry_out(partial(old.driver.transfer_leadership, NodeId("m4")))
            world.clock.run_until(world.clock.now_ms + ELECTION_MS)
        world.network.cuts.clear()
        index, until_ms = world.checkers.states.newest.index, world.clock.now_ms + STEP_MS
        process = next(manager for manager in world.managers() if manager.id == behind)
        while process.driver.feed.view.index < index:
            assert world.clock.now_ms < until_ms, f"{behind} is at {process.driver.feed.view.index}"
            world.clock.run_until(world.clock.now_ms + LOOK_MS)
        assert "m4" == walk.leader()
        world.end()
