"""Compare a stack with one of its revisions."""

from collections.abc import Iterator

import attrs
from attrs import evolve

from meshswarm.ids import Version
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack_revision import StackRevision
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.stack_revisions import content_digest
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.view import View

_WORDS = {"image_digest": "image", "resolved_image": "image"}


def parts_of(view: View, stack: str) -> dict[str, object]:
    """Return the specs of the stack's services and jobs, and the rows of its own files."""
    specs = (one.spec for one in view.services_of(stack) if not is_of_job(view, one))
    parts: dict[str, object] = {f"service {spec.name}": spec for spec in specs}
    parts |= {f"job {job.spec.name}": job.spec for job in jobs_of(view, stack)}
    if (row := view.stacks.get(stack)) is not None:
        for kind, names in ((FileKind.CONFIG, row.configs), (FileKind.SECRET, row.secrets)):
            parts |= {
                f"{kind.value} {one}": file for one in names if (file := view.file(kind, one))
            }
    return parts


def changed_parts(before: View, after: View, revision: StackRevision) -> set[str]:
    """Return the parts that differ between the views in a setting of the Compose file."""
    had, has = (parts_of(view, revision.spec.name) for view in (before, after))

    def differ(old: object, new: object) -> bool:
        if isinstance(old, ServiceSpec) and isinstance(new, ServiceSpec) and old != new:
            return bool(_of_service(after, revision, old, new))
        return old != new

    return {part for part in had | has if differ(had.get(part), has.get(part))}


def differences(view: View, revision: StackRevision) -> Iterator[tuple[str, str]]:
    """Yield each part that is not as in the revision, with a few words for the difference."""
    present = parts_of(view, revision.spec.name)
    for spec in revision.spec.services:
        found = present.pop(part := f"service {spec.name}", None)
        if not isinstance(found, ServiceSpec):
            yield part, "removed"
        elif found != spec and (what := _of_service(view, revision, spec, found)):
            yield part, what
    for job in revision.spec.jobs:
        if (found := present.pop(part := f"job {job.name}", None)) != job:
            yield part, "removed" if found is None else "changed"
    for file in (one for one in revision.files if one.is_own):
        present.pop(part := f"{file.kind.value} {file.name}", None)
        if (row := view.file(file.kind, file.name)) is None:
            yield part, "removed"
        elif row.version != file.version and content_digest(file.kind, row) != file.digest:
            yield part, "changed"
    yield from ((part, "added") for part in present)


def _of_service(
    view: View, revision: StackRevision, wanted: ServiceSpec, found: ServiceSpec
) -> str:
    if is_stopped(found):
        return "stopped"
    if wanted.autoscale is not None or wanted.name in revision.note.without_replicas:
        found = evolve(found, replicas=wanted.replicas)
    wanted, found = (_decided_by_file(view, revision, spec) for spec in (wanted, found))
    names = {
        _WORDS.get(field.name, field.name)
        for was, now in ((wanted, found), (wanted.task, found.task))
        for field in attrs.fields(type(was))
        if field.name != "task" and getattr(was, field.name) != getattr(now, field.name)
    }
    return f"changed {', '.join(sorted(names))}" if names else ""


def _decided_by_file(view: View, revision: StackRevision, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without the parts that the cluster decides.

    These are the entry's network, the contents of external files, and the numbers of versions.
    """
    own = {(one.kind, one.name): one.digest for one in revision.files if one.is_own}

    def unnumbered(use: FileUse) -> FileUse:
        digest, content = own.get((use.kind, use.source)), view.content(use)
        is_other = digest and content and content_digest(use.kind, content) != digest
        return use if is_other else evolve(use, version=Version(0))

    files = tuple(map(unnumbered, spec.task.files))
    networks = tuple(use for use in spec.task.networks if use.name != ENTRY)
    return evolve(spec, task=evolve(spec.task, files=files, networks=networks))
