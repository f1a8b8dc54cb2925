"""Hide the values of environment variables, which often are passwords, from the role `view`.

A client that is limited to stacks reads only the revisions of these stacks.
"""

import json
from collections.abc import Callable, Collection, Mapping
from typing import Any

from attrs import evolve

from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import Restore
from meshswarm.model.docker_objects import PostedService
from meshswarm.model.git import GitStack, summary_of
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.stack_revision import StackRevision
from meshswarm.store.feed import Delta
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import Table, View

HIDDEN = "(hidden)"
"""The text that the role `view` reads in place of a value."""


def readable_view(view: View, access: Access, tables: Collection[Table] = frozenset(Table)) -> View:
    """Return the view as a client with this access may read these tables of it."""
    view = own_view(view, access, tables)
    if access.stacks and Table.STACK_REVISIONS in tables:
        own = {k: row for k, row in view.stack_revisions.items() if row.spec.name in access.stacks}
        view = evolve(view, stack_revisions=Map(own))
    if access.role.includes(AccessRole.DEPLOY):
        return view
    changes: dict[str, Any] = {
        table.value: _mapped(getattr(view, table.value), hide)
        for table, hide in HIDING.items()
        if table in tables
    }
    return evolve(view, **changes)


def readable_delta(delta: Delta, access: Access) -> Delta:
    """Return the delta as a client with this access may read it."""
    if access.stacks and delta.stack_revisions:
        own = tuple(row for row in delta.stack_revisions if row.spec.name in access.stacks)
        delta = evolve(delta, stack_revisions=own)
    if access.role.includes(AccessRole.DEPLOY):
        return delta
    changes: dict[str, Any] = {
        table.value: tuple(map(hide, getattr(delta, table.value))) for table, hide in HIDING.items()
    }
    return evolve(delta, **changes)


def _mapped(rows: Map[Any, Any], hide: Callable[[Any], object]) -> Map[Any, Any]:
    """Hide the values in each row. Revisions are in one map for each service."""
    return Map({k: _mapped(x, hide) if isinstance(x, Map) else hide(x) for k, x in rows.items()})


def _task(task: TaskSpec) -> TaskSpec:
    hooks = {
        name: [hook | {"environment": _names(hook.get("environment", {}))} for hook in given]
        for name, given in task.options.items()
        if name in ("post_start", "pre_start", "pre_stop")
    }
    if not task.environment and not hooks:
        return task
    return evolve(task, environment=_names(task.environment), options={**task.options, **hooks})


def _names(variables: Mapping[str, object]) -> dict[str, str]:
    return dict.fromkeys(variables, HIDDEN)


def _spec(spec: ServiceSpec) -> ServiceSpec:
    task = _task(spec.task)
    return spec if task is spec.task else evolve(spec, task=task)


def _stack_revision(row: StackRevision) -> StackRevision:
    jobs = tuple(evolve(job, service=_spec(job.service)) for job in row.spec.jobs)
    services = tuple(map(_spec, row.spec.services))
    return evolve(row, spec=evolve(row.spec, services=services, jobs=jobs))


def _posted(row: PostedService) -> PostedService:
    return evolve(
        row,
        wording=_wording(row.wording),
        previous=row.previous and _spec(row.previous),
        previous_wording=_wording(row.previous_wording),
    )


def _wording(wording: str) -> str:
    """Leave out the differences that repeat `Env` in the order in which a client has posted it."""
    if '"Env"' not in wording:
        return wording
    return json.dumps([one for one in json.loads(wording) if '"Env"' not in json.dumps(one)])


def _restore(row: Restore) -> Restore:
    if row.opening is None or (rehearsal := row.opening.rehearsal) is None:
        return row
    rehearsal = evolve(rehearsal, specs=tuple(map(_spec, rehearsal.specs)))
    return evolve(row, opening=evolve(row.opening, rehearsal=rehearsal))


def _git_stack(row: GitStack) -> GitStack:
    events = tuple(evolve(one, detail=summary_of(one.detail)) for one in row.events)
    return evolve(row, reason=summary_of(row.reason), events=events)


HIDING: Mapping[Table, Callable[[Any], object]] = {
    Table.SERVICES: lambda row: evolve(row, spec=_spec(row.spec)),
    Table.REVISIONS: lambda row: evolve(row, task=_task(row.task)),
    Table.JOBS: lambda row: evolve(row, spec=evolve(row.spec, service=_spec(row.spec.service))),
    Table.POSTED_SERVICES: _posted,
    Table.STACK_REVISIONS: _stack_revision,
    Table.RESTORES: _restore,
    Table.GIT_STACKS: _git_stack,
}
"""The tables whose rows have or quote specs, each with the function that hides the values."""
