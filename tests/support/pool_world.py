"""A cluster with a pool, over the real store and controllers. The test plays the provider."""

from attrs import evolve

from meshswarm.features.pools.decide.capacity import check_step
from meshswarm.features.pools.decide.provider_answers import ProviderAnswer, Verb, calls_due
from meshswarm.features.pools.decide.steps import decide_pool
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.model.node_pool import NodeOffer, PoolSpec
from meshswarm.model.resources import Resources
from meshswarm.model.service import Comparison, Constraint, RuntimeKind
from meshswarm.store.commands import PutService, RegisterNode, ScaleService
from meshswarm.store.topics.members import JoinCluster, NewMember
from meshswarm.store.topics.pools import PutPool, PutPoolToken, StepPool
from tests.support.builders import node, service_spec
from tests.support.model_world import ModelWorld

IDLE_MS, JOIN_MS = 60_000, 120_000
CPU = Resources(nano_cpus=1_000_000_000)
OFFER = NodeOffer(
    resources=Resources(nano_cpus=2_000_000_000, memory_bytes=1 << 30),
    runtimes=(RuntimeKind.PROCESS,),
    labels={"pool": "p"},
)


class World(ModelWorld):
    """A manager and a pool `p`, whose nodes have two CPUs each."""

    def __init__(self, **settings):
        super().__init__(node("m", cpus=2))
        self.declare(**settings)

    def declare(self, name="p", **settings):
        spec = PoolSpec(provider=("x",), max_nodes=3, offer=OFFER, idle_ms=IDLE_MS, join_ms=JOIN_MS)
        self.do(PutPool(name=name, spec=evolve(spec, **settings)))

    def do(self, command):
        if isinstance(command, StepPool):
            check_step(self.view, command)  # as the leader does
        if error := self.propose(command).error:
            raise error

    @property
    def pool(self):
        return self.view.node_pools["p"]

    @property
    def phases(self):
        return [node.phase.value for node in self.pool.state.nodes]

    @property
    def names(self):
        return [node.name for node in self.pool.state.nodes]

    def serve(self, replicas, name="web", **fields):
        fields = {"reservations": CPU, **fields}
        self.do(PutService(spec=service_spec(name, replicas=replicas, **fields)))
        self.settle()

    def scale(self, replicas):
        self.do(ScaleService(service_id=self.view.service_ids["web"], replicas=replicas))
        self.settle()

    def look(self, *answers, after_ms=0, name="p"):
        """Take the pool's steps until it rests; return the last verdict."""
        self.now_ms += after_ms
        for _ in range(5):
            verdict = decide_pool(self.view, self.view.node_pools[name], self.now_ms, answers)
            if verdict.step is None:
                return verdict
            self.do(verdict.step)
            answers = ()
        raise AssertionError("the pool does not rest")

    def token(self, name, token_id=None):
        self.do(PutPoolToken(name="p", node=name, token_id=token_id or name, digest=b"d"))

    def join(self, name, token_id=None):
        row, key = node(name), b"k" * 40
        new = NewMember(id=row.id, name=name, role=MemberRole.WORKER, public_key=key, address=name)
        self.do(JoinCluster(token_id=token_id or name, member=new))

    def register(self, name, cpus=2):
        row = node(name, cpus=cpus)
        self.do(
            RegisterNode(
                node_id=row.id,
                name=name,
                role=NodeRole.WORKER,
                address="",
                incarnation=1,
                labels={},
                description=row.description,
            )
        )

    def provide(self, cpus=2):
        """Answer the due calls as an honest provider, and let the cluster settle."""
        self.look()
        due = calls_due(self.pool, self.now_ms)
        for name in (name for name, verb in due.items() if verb is Verb.ADD):
            self.token(name)
            self.join(name)
            self.register(name, cpus)
        self.settle()
        self.look(*(ProviderAnswer(verb=verb, node=name) for name, verb in due.items()))
        self.settle()
        return self.look()

    def settle(self):
        """Settle as far as that is possible with dead nodes."""
        self.control()
        while movable := self.movable():
            for task in movable:
                self.step(task)
            self.control()
        if not self.dead_since:
            super().settle()

    def listed(self, *names, error=""):
        before, listed = self.pool.state.nodes, frozenset(names)
        return ProviderAnswer(verb=Verb.LIST, listed=listed, error=error, before=before)


def grown(replicas=4, **fields):
    world = World()
    world.serve(replicas, **fields)
    world.provide()
    assert not world.view.unplaced
    return world


def draining(**fields):
    """A pool whose only node has begun to drain, with one task on it."""
    world = grown(3, **fields)
    world.register("big", cpus=1)
    world.settle()
    world.look()
    world.look(after_ms=IDLE_MS)
    assert ["draining"] == world.phases
    return world


def fall(world, *names):
    for name in names:
        world.dead_since[node(name).id] = world.now_ms - 10_000
    world.settle()


def constrained(value):
    return (Constraint(key="node.labels.pool", comparison=Comparison.EQUAL, value=value),)
