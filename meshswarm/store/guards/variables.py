"""Hide the values of variables and the files of projects from the role `view`.

Both often have passwords. Files are hidden when they are read, so it does not matter which release
has stored them, and no spec changes.
"""

import json
from collections.abc import Callable, Collection, Mapping
from typing import Any

from attrs import evolve

from meshswarm.formats.text_codes import without_output
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import TRIAL, Restore
from meshswarm.model.docker_objects import PostedService
from meshswarm.model.file import PATH_LABEL, UNDATED_LABEL, Config
from meshswarm.model.git import GitStack, summary_of
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.stack_revision import StackRevision
from meshswarm.store.feed import Delta
from meshswarm.store.guards.own_stacks import own_delta, own_view
from meshswarm.store.lookups.databases import MARK_BYTES
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import Table, View

HIDDEN = "(hidden)"
"""The text that the role `view` reads in place of a value."""


def readable_view(view: View, access: Access, tables: Collection[Table] = frozenset(Table)) -> View:
    """Return the view as a client with this access may read these tables of it."""
    view = own_view(view, access, tables)
    if access.role.includes(AccessRole.DEPLOY):
        return view
    changes: dict[str, Any] = {
        table.value: _mapped(getattr(view, table.value), hide)
        for table, hide in HIDING.items()
        if table in tables
    }
    return evolve(view, **changes)


def readable_delta(delta: Delta, view: View, access: Access) -> Delta:
    """Return the delta that leads to this view, as a client with this access may read it."""
    delta = own_delta(delta, view, access)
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


def _config(row: Config) -> Config:
    """Hide a file of a project. The copies for a drill do not say whether they are such files."""
    if PATH_LABEL not in row.labels and TRIAL not in row.labels:
        return row
    return evolve(row, data=HIDDEN.encode(), labels=_without_digest(row.labels))


def _without_digest(labels: Mapping[str, str]) -> dict[str, str]:
    return {key: text for key, text in labels.items() if key != UNDATED_LABEL}


def _stack_revision(row: StackRevision) -> StackRevision:
    jobs = tuple(evolve(job, service=_spec(job.service)) for job in row.spec.jobs)
    services = tuple(map(_spec, row.spec.services))
    # The start of a digest shows that a file has changed, but cannot confirm a guessed content.
    files = tuple(
        evolve(file, digest=file.digest[:MARK_BYTES], labels=_without_digest(file.labels))
        for file in row.files
    )
    spec = evolve(row.spec, services=services, jobs=jobs)
    return evolve(row, spec=spec, files=files, reason=without_output(row.reason))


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
    return json.dumps([item for item in json.loads(wording) if '"Env"' not in json.dumps(item)])


def _restore(row: Restore) -> Restore:
    if row.opening is None or (rehearsal := row.opening.rehearsal) is None:
        return row
    rehearsal = evolve(rehearsal, specs=tuple(map(_spec, rehearsal.specs)))
    return evolve(row, opening=evolve(row.opening, rehearsal=rehearsal))


def _git_stack(row: GitStack) -> GitStack:
    events = tuple(evolve(event, detail=_summary(event.detail)) for event in row.events)
    return evolve(row, reason=_summary(row.reason), events=events, replaced={})


def _summary(reason: str) -> str:
    return without_output(summary_of(reason))


HIDING: Mapping[Table, Callable[[Any], object]] = {
    Table.SERVICES: lambda row: evolve(row, spec=_spec(row.spec)),
    Table.REVISIONS: lambda row: evolve(row, task=_task(row.task)),
    Table.JOBS: lambda row: evolve(row, spec=evolve(row.spec, service=_spec(row.spec.service))),
    Table.POSTED_SERVICES: _posted,
    Table.STACK_REVISIONS: _stack_revision,
    Table.RESTORES: _restore,
    Table.GIT_STACKS: _git_stack,
    Table.CONFIGS: _config,
    # The complaint of a receiver's command may quote a login.
    Table.NOTIFICATIONS: lambda row: evolve(row, error=row.error.partition(": ")[0]),
}
"""The tables whose rows have or quote such values, each with the function that hides them."""
