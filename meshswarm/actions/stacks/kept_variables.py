"""Keep the variables that were changed in the dashboard through later deploys. Pure.

A label of the service names each such variable, with a short digest of the value that the file
gave it. The newer change wins: a deploy keeps the dashboard's value while the file has that same
value, and takes the file's once that has changed. It warns in both cases.
"""

import hashlib
from collections.abc import Callable, Mapping
from urllib.parse import parse_qsl, urlencode

from attrs import evolve

from meshswarm.actions.events import Tell, warning
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.lookups.databases import MARK_BYTES
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.view import View

LABEL = "meshswarm.variables"


def kept_in(spec: ServiceSpec) -> dict[str, str]:
    """Return the variables that were changed in the dashboard, with the digests of the file's."""
    return dict(parse_qsl(spec.labels.get(LABEL, "")))


def with_variable(spec: ServiceSpec, name: str, value: str | None) -> ServiceSpec:
    """Return the spec with this value, which later deploys keep. None removes the variable."""
    if (present := spec.task.environment.get(name)) == value:
        return spec
    return _with_kept(_with_value(spec, name, value), {name: _digest(present)} | kept_in(spec))


def left_to_file(spec: ServiceSpec, name: str) -> ServiceSpec:
    """Return the spec in which the next deploy sets this variable as its file says."""
    return _with_kept(spec, {key: digest for key, digest in kept_in(spec).items() if key != name})


def with_each(stack: StackSpec, edit: Callable[[ServiceSpec], ServiceSpec]) -> StackSpec:
    """Return the stack with this edit of all its services and jobs."""
    jobs = tuple(evolve(job, service=edit(job.service)) for job in stack.jobs)
    return evolve(stack, services=tuple(map(edit, stack.services)), jobs=jobs)


def with_kept_variables(view: View, stack: StackSpec, tell: Tell) -> StackSpec:
    """Return the stack of a file with the variables that the dashboard has changed since."""
    # After `down`, only the latest revision still has a service.
    known = [spec for row in revisions_of(view, stack.name)[-1:] for spec in specs_of(row.spec)]
    known += [service.spec for service in view.services_of(stack.name)]
    known += [job.spec.service for job in jobs_of(view, stack.name)]
    newest = {spec.name: spec for spec in known}
    changed = {name: spec for name, spec in newest.items() if LABEL in spec.labels}

    def merged(spec: ServiceSpec) -> ServiceSpec:
        # A spec with the label does not come from the file: a deploy of other services left it.
        is_new = spec.name in changed and LABEL not in spec.labels
        return _merged(spec, changed[spec.name], tell) if is_new else spec

    return with_each(stack, merged) if changed else stack


def _merged(written: ServiceSpec, present: ServiceSpec, tell: Tell) -> ServiceSpec:
    spec, kept = written, {}
    for name, digest in kept_in(present).items():
        value, of_file = present.task.environment.get(name), written.task.environment.get(name)
        if value == of_file:
            continue
        if _digest(of_file) == digest:
            spec, kept[name] = _with_value(spec, name, value), digest
            said = (
                f"{spec.name} keeps the change of {name} that was made in the dashboard; "
                "make it in the file too, or leave the variable to the file there"
            )
        else:
            said = (
                f"the file has changed {name}, which replaces the change "
                f"that was made to {spec.name} in the dashboard"
            )
        tell(warning(said))
    return _with_kept(spec, kept)


def _digest(value: str | None) -> str:
    """Return a digest that is too short to confirm a guess, since every role can read labels."""
    return "unset" if value is None else hashlib.sha256(value.encode()).digest()[:MARK_BYTES].hex()


def _with_value(spec: ServiceSpec, name: str, value: str | None) -> ServiceSpec:
    variables = {**spec.task.environment, name: value}
    environment = {key: text for key, text in variables.items() if text is not None}
    return evolve(spec, task=evolve(spec.task, environment=environment))


def _with_kept(spec: ServiceSpec, kept: Mapping[str, str]) -> ServiceSpec:
    others = {key: text for key, text in spec.labels.items() if key != LABEL}
    return evolve(spec, labels=others | ({LABEL: urlencode(sorted(kept.items()))} if kept else {}))
