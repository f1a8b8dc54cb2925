"""Describe the differences between two revisions of a stack. Pure."""

from collections.abc import Iterator

from attrs import evolve, frozen

from meshswarm.actions.stacks.spec_changes import SpecChange, changes_of
from meshswarm.ids import Version
from meshswarm.model.file import PATH_LABEL
from meshswarm.model.job import JobSpec
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack_revision import StackRevision


@frozen(kw_only=True)
class Difference:
    """A service, job, config or secret that differs. Its attributes are the keys of `-o json`."""

    kind: str
    name: str
    verb: str
    """added, removed or changed."""
    changes: tuple[SpecChange, ...] = ()


Part = ServiceSpec | JobSpec | frozenset[bytes]
"""A spec, or the digests of the contents of a config or secret."""


def differences(old: StackRevision, new: StackRevision) -> list[Difference]:
    """Return what differs. Neither the contents of files nor the values of variables are shown."""
    files = (*old.files, *new.files)
    paths = {file.name: file.labels[PATH_LABEL] for file in files if PATH_LABEL in file.labels}
    before, after = _parts(old), _parts(new)
    found: list[Difference] = []
    for kind, name in {**before, **after}:
        was, now = before.get((kind, name)), after.get((kind, name))
        if was != now:
            verb = "added" if was is None else "removed" if now is None else "changed"
            changes = tuple(_changes(was, now, paths))
            shown = paths.get(name, name) if kind == "config" else name
            found.append(Difference(kind=kind, name=shown, verb=verb, changes=changes))
    return found


def _parts(revision: StackRevision) -> dict[tuple[str, str], Part]:
    parts: dict[tuple[str, str], Part] = {}
    parts |= {("service", spec.name): _unpinned(spec) for spec in revision.spec.services}
    parts |= {("job", job.name): job for job in revision.spec.jobs}
    digests: dict[tuple[str, str], set[bytes]] = {}
    for file in revision.files:
        digests.setdefault((file.kind.value, file.name), set()).add(file.digest)
    return parts | {key: frozenset(found) for key, found in digests.items()}


def _unpinned(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without the versions of its files: equal contents may have several."""
    uses = tuple(evolve(use, version=Version(0)) for use in spec.task.files)
    return evolve(spec, task=evolve(spec.task, files=uses))


def _changes(was: Part | None, now: Part | None, paths: dict[str, str]) -> Iterator[SpecChange]:
    if isinstance(was, ServiceSpec) and isinstance(now, ServiceSpec):
        yield from changes_of(was, now, paths)
    elif isinstance(was, JobSpec) and isinstance(now, JobSpec):
        yield from changes_of(was.service, now.service, paths)
        yield from changes_of(evolve(was, service=now.service), now, paths)
