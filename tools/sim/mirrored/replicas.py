"""Let several replicas share the volumes of a mirrored group, and scale and release them."""

from attrs import evolve

from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import ServiceSpec
from meshswarm.store.commands import Command, PutService
from meshswarm.store.view import View
from tools.sim.mirrored.casts import MirrorFaults, MirrorUser
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.standby.run import Cast

SCALING_SHARE = 0.4
"""The share of the user's wishes that scale or release a service."""


class ScalingUser(MirrorUser):
    """Also changes the number of replicas and the image, with or without a standby."""

    def _spec(self, name: str) -> ServiceSpec:
        update = UpdatePolicy(order=self._rng.choice((*UpdateOrder, UpdateOrder.START_FIRST)))
        return evolve(super()._spec(name), replicas=self._rng.choice((2, 3)), update=update)

    def _wish(self, view: View) -> Command | None:
        if self._rng.random() >= SCALING_SHARE:
            return super()._wish(view)
        spec = self.specs[self._rng.choice(sorted(self.specs))]
        if self._rng.random() < 0.5:
            spec = evolve(spec, replicas=self._rng.choice((1, 2, 3)))
        else:
            spec = evolve(spec, task=evolve(spec.task, image=f"{spec.name}:{view.index}"))
        self.specs[spec.name] = spec
        return PutService(spec=spec)


REPLICAS = Cast("replicas", MirroredWorld, ScalingUser, MirrorFaults)
