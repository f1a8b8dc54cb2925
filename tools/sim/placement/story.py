"""Draw a story: some nodes, and the steps that users and faults take.

A story does not depend on what the cluster decides, so any step can be left out of it. A step whose
service or node is missing does nothing.
"""

from collections.abc import Iterator
from enum import Enum
from itertools import count
from random import Random

from attrs import evolve, frozen

from meshswarm.model.network import Port
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import (
    Comparison,
    Constraint,
    Dependency,
    Mode,
    ServiceSpec,
    TaskSpec,
)
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import StandbyPolicy

GIB = 1 << 30

HOST_PATH = "/etc/site.conf"
"""The path that only some hosts have."""

STANDBYS = {
    "true": StandbyPolicy(),
    "postgres": StandbyPolicy(streams=True),
    "joint": StandbyPolicy(is_joint=True),
}


@frozen(kw_only=True)
class Host:
    """A node."""

    name: str
    gib: int = 8
    has_path: bool = True

    def __str__(self) -> str:
        return f"{self.name} ({self.gib} GiB{'' if self.has_path else f', no {HOST_PATH}'})"


@frozen(kw_only=True)
class App:
    """A service. With its defaults, it asks for nothing."""

    name: str
    stack: str = ""
    gib: int = 0
    priority: int = 0
    replicas: int = 1
    is_global: bool = False
    volume: str = ""
    standby: str = ""
    """A key of `STANDBYS`."""
    sidecar_of: str = ""
    affinity: str = ""
    anti_affinity: str = ""
    only_on: str = ""
    port: int = 0
    needs_path: bool = False
    starts_first: bool = False
    stop_s: int = 0
    """How long its tasks take to stop."""

    def spec(self) -> ServiceSpec:
        """Return the spec that a deploy stores."""
        volume = Mount(kind=MountKind.VOLUME, source=self.volume, target="/data")
        path = Mount(kind=MountKind.BIND, source=HOST_PATH, target=HOST_PATH, read_only=True)
        rules = Affinity(service=self.affinity), Affinity(service=self.anti_affinity, is_apart=True)
        pin = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value=self.only_on)
        task = TaskSpec(
            image=self.name,
            reservations=Resources(memory_bytes=self.gib * GIB),
            mounts=(volume,) * bool(self.volume) + (path,) * self.needs_path,
            ports=(Port(target=80, published=self.port),) if self.port else (),
            constraints=(pin,) if self.only_on else (),
            placement=Placement(affinities=tuple(rule for rule in rules if rule.service)),
            pid_service=self.sidecar_of or None,
            stop_grace_period_s=self.stop_s,
        )
        return ServiceSpec(
            name=self.name,
            stack=self.stack or None,
            mode=Mode.GLOBAL if self.is_global else Mode.REPLICATED,
            replicas=self.replicas,
            priority=self.priority,
            standby=STANDBYS.get(self.standby),
            depends_on=(Dependency(service=self.sidecar_of),) if self.sidecar_of else (),
            update=UpdatePolicy(prefers_start_first=self.starts_first),
            task=task,
        )


class Verb(Enum):
    """What a step does."""

    DEPLOY = "deploy"
    REMOVE = "remove"
    RESTART = "restart"
    CRASH = "crash"
    MOVE = "move"
    CANCEL = "cancel"
    BACK_UP = "back up"
    DRAIN = "drain"
    ACTIVATE = "activate"
    LOSE = "lose"
    RETURN = "return"


@frozen(kw_only=True)
class Step:
    """One act of a user, or one fault."""

    verb: Verb
    app: App
    node: int = 0
    """The node, counted from that of the app: 0 is the app's own, 1 the next one."""
    rival_of: App | None = None
    """In a deploy: `node` counts from this app's node, and the new service wants most of it."""
    then_s: int | None = None
    """The time until the next step; None if the cluster comes to rest first."""


@frozen(kw_only=True)
class Story:
    """Everything that a seed determines."""

    hosts: tuple[Host, ...]
    copy_s: int
    """How long it takes to copy a volume, or to back it up."""
    steps: tuple[Step, ...]


EPISODES = 4

STACKED = (3,)
"""The last digits of the seeds whose services are in stacks, as `standby: auto` makes them."""

SHARING = (6, 13, 16)
"""The remainders by 20 of the seeds in which several replicas share a volume."""

FIRST = {
    Verb.MOVE: 6,
    Verb.DEPLOY: 5,
    Verb.BACK_UP: 2,
    Verb.LOSE: 2,
    Verb.DRAIN: 2,
    Verb.RESTART: 1,
    Verb.CRASH: 1,
}
"""The weights of the steps that begin an episode."""

MEANWHILE = {
    Verb.DEPLOY: 10,
    Verb.LOSE: 3,
    Verb.CANCEL: 3,
    Verb.MOVE: 1,
    Verb.CRASH: 1,
    Verb.RESTART: 1,
    Verb.DRAIN: 1,
    Verb.REMOVE: 1,
    Verb.RETURN: 1,
    Verb.BACK_UP: 1,
}
"""The weights of the steps that come before the cluster is at rest again."""

UNDONE_BY = {Verb.LOSE: Verb.RETURN, Verb.DRAIN: Verb.ACTIVATE}


def draw(seed: int) -> Story:
    """Return the story of a seed."""
    rng = Random(f"placement {seed}")
    hosts = tuple(
        Host(name=name, gib=rng.choice((8, 8, 8, 6, 12)), has_path=rng.random() < 0.6)
        for name in "abcd"[: rng.choice((2, 2, 2, 3, 3, 4))]
    )
    copy_s = rng.choice((1, 4, 20))
    author = _Author(rng, hosts, has_rivals=seed % 2 == 0, has_stacks=seed % 10 in STACKED)
    steps = tuple(author.steps())
    if seed % 20 in SHARING:
        steps = tuple(step for own in steps for step in _with_replicas(rng, own))
    return Story(hosts=hosts, copy_s=copy_s, steps=steps)


def _with_replicas(rng: Random, step: Step) -> Iterator[Step]:
    """Yield the step, and let its deploy have several replicas if they can share its volume."""
    app = step.app
    can_share = app.volume and not app.port and app.standby != "postgres"
    if step.verb is not Verb.DEPLOY or not can_share:
        yield step
        return
    for _ in range(rng.choice((1, 1, 2))):
        yield evolve(step, app=evolve(app, gib=app.gib // 2, replicas=rng.choice((1, 2, 3, 3))))


class _Author:
    """Draws steps, and remembers the services that they have deployed."""

    def __init__(
        self, rng: Random, hosts: tuple[Host, ...], *, has_rivals: bool, has_stacks: bool
    ) -> None:
        self._has_stacks = has_stacks
        self._rng, self._hosts, self._has_rivals = rng, hosts, has_rivals
        self._apps: dict[str, App] = {}
        self._numbers = count(1)
        # Each story favours some features, so that rare ones meet (swarm testing).
        self._shares = {
            feature: rng.choice((0, 0, 0.2, 0.6))
            for feature in ("priority", "affinity", "anti_affinity", "port", "path")
        }
        self._shares["only_on"] = rng.choice((0, 0.5, 0.9))
        self._sizes = rng.choice(((0, 1, 2), (0, 1, 2, 3, 4, 5, 6), (2, 3, 5), (1, 5, 5, 5)))

    def steps(self) -> Iterator[Step]:
        """Yield the first deploys, some episodes, and the loss of a database's node."""
        rng = self._rng
        for _ in range(2 if self._has_stacks else 1):
            yield self._deploy(self._new("db"), 2)
        for left in reversed(range(1 if self._has_rivals else rng.randint(1, len(self._hosts)))):
            yield self._deploy(self._new(), rng.choice((0, 2)) if left else None)
        for _ in range(EPISODES):
            yield from self._episode()
        if protected := [app for app in self._apps.values() if app.standby]:
            yield Step(verb=Verb.LOSE, app=rng.choice(protected))

    def _episode(self) -> Iterator[Step]:
        rng = self._rng
        subject = rng.choice([app for app in self._apps.values() if app.volume])
        verbs = rng.choices(list(FIRST), list(FIRST.values()))
        verbs += rng.choices(list(MEANWHILE), list(MEANWHILE.values()), k=rng.randrange(3))
        steps = [self._step(verb, subject, is_first=not at) for at, verb in enumerate(verbs)]
        if self._has_rivals:
            steps.insert(0, self._rival(subject, 0, rng.choice((0, 2, 4))))
        yield from (*steps[:-1], evolve(steps[-1], then_s=None))
        for step in (step for step in steps if step.rival_of):
            yield Step(verb=Verb.REMOVE, app=step.app, then_s=2)
        for verb, undo in UNDONE_BY.items():
            if verb in verbs and rng.random() < 0.9:
                yield Step(verb=undo, app=subject)

    def _step(self, verb: Verb, subject: App, *, is_first: bool) -> Step:
        rng = self._rng
        then_s, app = rng.choice((0, 1, 2, 3, 4, 6, 12)), subject
        if verb is Verb.DEPLOY and self._has_rivals:
            return self._rival(subject, rng.randrange(len(self._hosts)), then_s)
        if verb is Verb.DEPLOY:
            return self._deploy(self._new() if rng.random() < 0.7 else self._changed(), then_s)
        if verb in (Verb.REMOVE, Verb.RESTART, Verb.CRASH):
            app = rng.choice(list(self._apps.values()))
        is_elsewhere = verb is Verb.MOVE or (not is_first and rng.random() < 0.6)
        node = rng.randrange(1, len(self._hosts)) if is_elsewhere else 0
        return Step(verb=verb, app=app, node=node, then_s=then_s)

    def _deploy(self, app: App, then_s: int | None) -> Step:
        self._apps[app.name] = app
        return Step(verb=Verb.DEPLOY, app=app, then_s=then_s)

    def _rival(self, subject: App, node: int, then_s: int | None) -> Step:
        """Return the deploy of a service that cannot share a node with the subject."""
        priority = subject.priority + self._rng.choice((0, 0, 1))
        name = f"rival{next(self._numbers)}"
        app = App(name=name, priority=priority, is_global=self._rng.random() < 0.5)
        return Step(verb=Verb.DEPLOY, app=app, node=node, rival_of=subject, then_s=then_s)

    def _has(self, feature: str) -> bool:
        return self._rng.random() < self._shares[feature]

    def _new(self, kind: str = "") -> App:
        app = self._drawn(kind)
        if not self._has_stacks:
            return app
        is_apart = len(self._apps) > 1 and not app.volume and self._rng.random() < 0.4
        is_joint = app.name.startswith("db") and self._rng.random() < 0.85
        stack = "blog" if is_apart else "shop"
        return evolve(app, stack=stack, standby="joint" if is_joint else app.standby)

    def _drawn(self, kind: str) -> App:
        rng, others = self._rng, list(self._apps.values())
        kind = kind or rng.choice(("db", "db", "web", "web", "web", "global", "sidecar", "worker"))
        app = App(
            name=f"{kind}{len(others) + 1}",
            gib=rng.choice(self._sizes),
            priority=rng.choice((-1, 5, 10, 10)) if self._has("priority") else 0,
            port=8080 if self._has("port") else 0,
            starts_first=rng.random() < 0.3,
            stop_s=rng.choice((0, 0, 3)),
        )
        if kind == "sidecar":
            main = rng.choice(others)
            app = evolve(app, is_global=main.is_global, replicas=main.replicas)
            return evolve(app, sidecar_of=main.name)
        if kind == "worker":
            return evolve(
                app, volume=rng.choice([other.volume for other in others if other.volume])
            )
        if others and self._has("anti_affinity"):
            app = evolve(app, anti_affinity=rng.choice(others).name)
        elif others and kind != "global" and self._has("affinity"):
            app = evolve(app, affinity=rng.choice(others).name)
        if kind == "db":
            standby = rng.choice(("", "", "true", "true", "postgres"))
            volume = f"data{len(others) + 1}"
            return evolve(app, volume=volume, standby=standby, needs_path=self._has("path"))
        if self._has("only_on"):
            app = evolve(app, only_on=rng.choice(self._hosts).name)
        if kind == "global":
            return evolve(app, is_global=True)
        return evolve(app, replicas=rng.choice((1, 1, 2, 3)))

    def _changed(self) -> App:
        """Return a service with one change. Rules name older services only, to avoid cycles."""
        rng, apps = self._rng, list(self._apps.values())
        at = rng.randrange(len(apps))
        app = apps[at]
        changes = [evolve(app, gib=rng.randrange(7)), evolve(app, priority=rng.choice((0, 5, 10)))]
        if at and not (app.is_global or app.sidecar_of or app.anti_affinity):
            changes.append(evolve(app, affinity=rng.choice(apps[:at]).name))
        if not (app.is_global or app.volume):
            changes.append(evolve(app, replicas=rng.randrange(4)))
        if app.name.startswith("db") and app.standby != "postgres":
            changes.append(evolve(app, standby="" if app.standby else "true"))
        return rng.choice(changes)
