"""Deploy services with standbys, and then drain, move, snapshot, restore and accept losses."""

from collections.abc import Iterable
from contextlib import suppress

from attrs import evolve

from meshswarm.errors import Unavailable
from meshswarm.forecast.clock import EventLoop
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import StandbyPolicy, VolumeGroup
from meshswarm.store.commands import Command, PutService, RestartService, UpdateNode
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.topics import volume_groups as commands
from meshswarm.store.view import View
from tools.sim.standby.world import StandbyWorld

VOLUMES = {"db": ("data", "wal"), "dump": ("data",), "queue": ("mail",), "web": ("files",)}
"""The volumes of each service. The first two share one, so they form one volume group."""

LOOK_MS = 500
"""The time between two looks of a user who waits for something."""


class StandbyUser:
    """The only user of a world. While `is_resting`, the user only puts things in order."""

    def __init__(self, world: StandbyWorld) -> None:
        self.is_resting = True
        self._world, self._rng, self._caller = world, world.rng, world.operator
        self._think_ms = self._rng.choice((6_000, 15_000, 40_000))
        self.specs = self._specs()
        """The services as the user wants them."""
        self._caller.loop.spawn(self._use(self._caller.loop))

    def _specs(self) -> dict[str, ServiceSpec]:
        names = self._rng.choice((["db"], ["db"], ["db", "dump"], ["db", "queue"]))
        return {name: self._spec(name) for name in names}

    def _policy(self) -> StandbyPolicy:
        loss_s = self._rng.choice((60.0, 60.0, 5.0))
        return StandbyPolicy(copies=self._rng.choice((1, 2)), max_loss_s=loss_s)

    def _spec(self, name: str) -> ServiceSpec:
        mounts = (Mount(kind=MountKind.VOLUME, source=v, target=f"/{v}") for v in VOLUMES[name])
        task = TaskSpec(
            image=name,
            mounts=tuple(mounts),
            stop_grace_period_s=self._rng.choice((1.0, 10.0)),
        )
        return ServiceSpec(name=name, task=task, standby=None if name == "dump" else self._policy())

    async def _use(self, loop: EventLoop) -> None:
        due_ms = 0
        while True:
            await loop.sleep(LOOK_MS)
            view, now_ms = self._world.ledger.view, loop.clock.now_ms
            command = None
            if self.is_resting:
                command, due_ms = self.next_chore(view), now_ms
            elif now_ms >= due_ms:
                command, due_ms = self._wish(view), now_ms + self._rng.randrange(self._think_ms)
            if command is not None:
                with suppress(Unavailable):  # the user decides anew
                    await self._caller.propose_once(command)

    def next_chore(self, view: View) -> Command | None:
        """Return the next command without which the cluster cannot become whole."""
        ready = [node for node in view.nodes.values() if node.state is NodeState.READY]
        if len(ready) < len(self._world.hosts):
            return None
        for spec in self.specs.values():
            service = view.service_named(spec.name)
            if service is None or service.spec != spec:
                return PutService(spec=spec)
        for node in view.sorted_nodes():
            if node.availability is not Availability.ACTIVE:
                return UpdateNode(node_id=node.id, availability=Availability.ACTIVE)
        return None

    def unsettled(self, view: View) -> Iterable[str]:
        """Return what this user still expects of the cluster."""
        return ()

    def _wish(self, view: View) -> Command | None:
        rng, rows = self._rng, sorted_groups(view)
        for row in rows:
            if row.takeover and row.is_lost and rng.random() < 0.7:
                return commands.AcceptLoss(id=row.id, takeover=row.takeover.number)
            if view.nodes[row.primary].why_unhealthy and rng.random() < 0.5:
                return commands.SeizeVolumeGroup(id=row.id, epoch=row.epoch)
        node, name = rng.choice(view.sorted_nodes()), rng.choice(sorted(self.specs))
        service = view.service_named(name)
        match rng.choice(("drain", "policy", "restart", *["set"] * 5)):
            case "set" if rows:
                return self._wish_for(rng.choice(rows), view)
            case "drain":
                is_active = node.availability is Availability.ACTIVE
                wanted = Availability.DRAIN if is_active else Availability.ACTIVE
                return UpdateNode(node_id=node.id, availability=wanted)
            case "restart" if service:
                return RestartService(service_id=service.id)
        policy = None if self.specs[name].standby and rng.random() < 0.5 else self._policy()
        self.specs[name] = evolve(self.specs[name], standby=policy)
        return PutService(spec=self.specs[name])

    def _wish_for(self, row: VolumeGroup, view: View) -> Command:
        rng = self._rng
        able = [node.id for node in view.sorted_nodes() if node.description.keeps_volume_groups]
        match (
            "move" if row.policy.streams else rng.choice(("move", "move", "snapshot", "snapshot"))
        ):
            case "move":
                return commands.MoveVolumeGroup(id=row.id, node_id=rng.choice([*able, *able, None]))
            case _ if row.kept and rng.random() < 0.8:
                kind = commands.RestoreSnapshot if rng.random() < 0.8 else commands.DropSnapshot
                return kind(id=row.id, name=rng.choice(row.kept).name)
        return commands.KeepSnapshot(id=row.id)
