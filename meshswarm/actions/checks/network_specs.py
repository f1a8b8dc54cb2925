"""Fit the networks and ports of new specs to the cluster that gets them. Pure."""

from attrs import evolve

from meshswarm.errors import NotFound
from meshswarm.model.network import ENCRYPTED, NetworkUse
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.view import View

MOST_TOLD = 20
"""The number of known networks that an error lists."""


def fitted_stack(view: View, stack: StackSpec) -> StackSpec:
    """Return the stack with `fitted` services and jobs."""
    return evolve(
        stack,
        services=tuple(fitted(view, spec) for spec in stack.services),
        jobs=tuple(evolve(job, service=fitted(view, job.service)) for job in stack.jobs),
    )


def fitted(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec as this cluster can run it.

    An external network that is encrypted or internal is marked so, since placement and published
    ports follow from the spec alone.
    """
    networks = tuple(_as_defined(view, use) for use in spec.task.networks)
    return evolve(spec, task=evolve(spec.task, networks=networks))


def _as_defined(view: View, use: NetworkUse) -> NetworkUse:
    row = view.networks.get(use.name)
    if not use.external or row is None:
        return use
    options = {ENCRYPTED: "true"} if row.encrypted else {}
    return evolve(use, driver_options=options, internal=row.internal)


def as_known(view: View, before: ServiceSpec, after: ServiceSpec) -> ServiceSpec:
    """Return `after`, with its new networks configured like in the services that already use them.

    :raises NotFound: for a network that no service uses, because its configuration is unknown.
    """
    had = {use.name for use in before.task.networks}
    if all(use.name in had for use in after.task.networks):
        return after
    every = (use for service in view.sorted_services() for use in service.spec.task.networks)
    known = {use.name: use for use in every}
    for use in after.task.networks:
        if use.name not in known and not use.external:
            raise NotFound(
                f"no service is in a network {use.name!r}",
                details=sorted(known)[:MOST_TOLD],
                hint=f"deploy a stack that has it; or, for one that the engines have already, "
                f"meshswarm service update {after.name} --network-add name={use.name},external",
            )
    networks = (
        evolve(known.get(use.name, use), aliases=use.aliases) for use in after.task.networks
    )
    return evolve(after, task=evolve(after.task, networks=tuple(networks)))
