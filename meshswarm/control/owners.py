"""Record who owns what outlives a stack: its volumes, and its name.

This step comes before any task is placed, so a volume has an owner before it has data.
"""

from meshswarm.control.pass_state import PassState
from meshswarm.ids import JobId, ServiceId
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import Owner
from meshswarm.store.lookups.owners import STACK, VOLUME, Owners, specs_in, uses_of
from meshswarm.store.topics.owners import RecordOwners
from meshswarm.store.view import Key, Table, View


def record_owners(state: PassState, changed: frozenset[Key] | None) -> None:
    """Record the owners that the changed services and jobs show."""
    view, owners = state.view, Owners(state.view)
    found: set[Owner] = set()
    for spec in _changed_specs(view, changed):
        # Only a name with an underscore can be mistaken for a part of another stack.
        if spec.stack and "_" in spec.stack and f"{STACK}/{spec.stack}" not in view.owners:
            found.add(Owner(kind=STACK, name=spec.stack, stack=spec.stack))
        for name in (name for (kind, name), _ in uses_of(spec) if kind == VOLUME):
            known = view.owners.get(f"{VOLUME}/{name}")
            stack = None if known and known.stack else owners.claimed.get((VOLUME, name))
            # Without a record, a name with an underscore could fall to a stack.
            if stack or (stack is not None and known is None and "_" in name):
                found.add(Owner(kind=VOLUME, name=name, stack=stack))
    if found:
        state.do(RecordOwners(owners=tuple(sorted(found, key=lambda owner: owner.key))))


def _changed_specs(view: View, changed: frozenset[Key] | None) -> list[ServiceSpec]:
    if changed is None or any(table is Table.NODES for table, _ in changed):
        return specs_in(view)
    services = (view.services.get(ServiceId(key)) for t, key in changed if t is Table.SERVICES)
    jobs = (view.jobs.get(JobId(key)) for table, key in changed if table is Table.JOBS)
    return [
        *(service.spec for service in services if service),
        *(job.spec.service for job in jobs if job),
    ]
