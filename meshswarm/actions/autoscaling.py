"""Change how the replicas of a service, or the nodes of a pool, follow the load."""

from collections.abc import Callable, Mapping
from typing import Any

from attrs import evolve

from meshswarm.actions.checks import before
from meshswarm.actions.checks.git import check_by_hand
from meshswarm.actions.events import Accepted, Tell, info, warning
from meshswarm.client import Client
from meshswarm.entry.services import goes_to_zero
from meshswarm.entry.traffic import unmeasured
from meshswarm.errors import Invalid
from meshswarm.model.autoscale import MAX_SCALED, Autoscale, Metric, Target
from meshswarm.model.entry import ENTRY
from meshswarm.model.host_data import most_replicas
from meshswarm.model.node_pool import PoolSpec
from meshswarm.store.commands import PutService
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.pools import PutPool, RemovePool
from meshswarm.store.view import Table


async def change_autoscale(
    client: Client,
    name: str,
    fields: Mapping[str, Any],
    targets: Mapping[str, float | None],
    tell: Tell,
) -> None:
    """Change the setting; without any change, remove it."""
    view = await client.read(*before.TABLES)
    service = view.find_service(name, to_act=True)
    spec = evolve(service.spec, autoscale=None)
    if fields or targets:
        setting = _changed(service.spec.autoscale, fields, targets)
        spec = evolve(spec, autoscale=setting, replicas=setting.clamped(spec.replicas))
    command = PutService(spec=spec, version=service.version)
    if most_replicas(spec) > most_replicas(service.spec) and spec.task.mounts:
        async with before.rights_first(client, command):
            before.check_services(view, [spec], tell)
    check_by_hand(view, [command], tell)
    outcome = await client.propose(command)
    tell(Accepted(outcome.effects))
    for why in unmeasured(spec, has_entry=ENTRY in view.service_ids):
        tell(warning(f"{spec.name}: {why}"))
    if "idle_after_s" in fields and not goes_to_zero(spec):
        tell(warning(f"{spec.name}: --idle-after has no effect until you set --min 0"))
    if spec.stack is not None and spec != service.spec:
        tell(
            info(
                f"the next deploy of {spec.stack} sets what its file says "
                "in `x-meshswarm.autoscale`"
            )
        )


def _changed(
    present: Autoscale | None, fields: Mapping[str, Any], targets: Mapping[str, float | None]
) -> Autoscale:
    """Return the setting with these changes, or raise `Invalid`."""
    if present is None and "max" not in fields:
        raise Invalid("autoscaling needs a largest number of replicas", hint="add --max N")
    for name, least in (("min", 0), ("max", 1)):
        if not least <= fields.get(name, least) <= MAX_SCALED:
            raise Invalid(f"--{name} must be from {least} to {MAX_SCALED}, not {fields[name]}")
    known = {target.metric: target for target in present.targets} if present else {}
    for name, value in targets.items():
        known.pop(Metric(name), None)
        if value is not None:
            known[Metric(name)] = Target(metric=Metric(name), value=value)
    fields = {**fields, "targets": tuple(known[metric] for metric in Metric if metric in known)}
    try:
        setting = evolve(present, **fields) if present else Autoscale(**fields)
    except ValueError as error:
        raise Invalid(str(error)) from error
    if setting.min and not setting.targets and not setting.schedule:
        raise Invalid("autoscaling needs a target", hint="add one such as --cpu 70%, or use --off")
    return setting


async def put_pool(
    client: Client, name: str, edit: Callable[[PoolSpec | None], PoolSpec]
) -> Outcome:
    """Give the pool the spec that `edit` makes of its present one, if it has any."""
    pool = (await client.read(Table.NODE_POOLS)).node_pools.get(name)
    return await client.propose(PutPool(name=name, spec=edit(pool.spec if pool else None)))


async def remove_pool(client: Client, name: str, *, keeps_nodes: bool) -> Outcome:
    """Delete the pool."""
    return await client.propose(RemovePool(name=name, keeps_nodes=keeps_nodes))
