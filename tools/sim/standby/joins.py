"""Join services that have volume groups of their own, by an affinity, a namespace or a volume."""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.control.standby.wanted import volumes_in, wishes_in
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.service import Dependency, ServiceSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.commands import Command, PutService, RestartService
from meshswarm.store.lookups.volume_groups import groups_by_volume, sorted_groups
from meshswarm.store.topics.volume_groups import DropSnapshot
from meshswarm.store.view import View
from tools.sim.mirrored.casts import MirrorFaults
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.standby.run import Cast
from tools.sim.standby.users import StandbyUser
from tools.sim.standby.world import StandbyWorld


class JoiningUser(StandbyUser):
    """Begins with three groups, and joins the other services to `db` while the faults go on."""

    def __init__(self, world: StandbyWorld) -> None:
        super().__init__(world)
        self._think_ms = self._rng.choice((4_000, 12_000))
        self._joined, self._had_snapshots = {"db"}, False

    def _specs(self) -> dict[str, ServiceSpec]:
        return {
            name: self._spec(name) for name in ("db", "queue", "web")[: self._rng.randint(2, 3)]
        }

    def _wish(self, view: View) -> Command | None:
        rng, apart = self._rng, sorted(self.specs.keys() - self._joined)
        self._had_snapshots |= sum(bool(row.kept) for row in sorted_groups(view)) > 1
        if not apart or rng.random() < 0.4:
            return self._wish_without_changes(view)
        name, way = rng.choice(apart), rng.choice(("affinity", "namespace", "volume"))
        task, depends_on = self.specs[name].task, self.specs[name].depends_on
        if way == "affinity":
            task = evolve(task, placement=Placement(affinities=(Affinity(service="db"),)))
        elif way == "namespace":
            task = evolve(task, network_service="db")
            depends_on += (Dependency(service="db"),)  # as `network_service` demands
        else:
            shared = Mount(kind=MountKind.VOLUME, source="data", target="/data")
            task = evolve(task, mounts=(*task.mounts, shared))
        self._world.trace.log(f"join by {way}", name)
        self._joined.add(name)
        self.specs[name] = evolve(self.specs[name], task=task, depends_on=depends_on)
        return PutService(spec=self.specs[name])

    def _wish_without_changes(self, view: View) -> Command | None:
        """Keep all standbys: a deploy refuses to join plain volumes of different nodes."""
        specs = dict(self.specs)
        command, self.specs = super()._wish(view), specs
        return None if isinstance(command, PutService) else command

    def next_chore(self, view: View) -> Command | None:
        """Also remove the snapshots that keep groups apart, and then restart `db` to join them."""
        if (command := super().next_chore(view)) is not None or len(self._groups(view)) < 2:
            return command
        rows = [row for row in sorted_groups(view) if row.kept]
        self._had_snapshots |= len(rows) > 1
        if rows:
            return DropSnapshot(id=rows[0].id, name=rows[0].kept[0].name)
        is_apart = any(wanted not in wishes_in(view).groups for wanted in wishes_in(view).units)
        is_due = is_apart and self._had_snapshots
        return RestartService(service_id=view.service_ids["db"]) if is_due else None

    def _groups(self, view: View) -> set[str]:
        names = (name for group in self._joined for name in volumes_in(self.specs[group], 1))
        return {row.id for row in map(groups_by_volume(view).get, names) if row}

    def unsettled(self, view: View) -> Iterator[str]:
        """Yield whether the joined services still have several volume groups."""
        if len(self._groups(view)) > 1:
            yield f"{sorted(self._joined)} have several sets"


JOINS = Cast("joins", MirroredWorld, JoiningUser, MirrorFaults)
