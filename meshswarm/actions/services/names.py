"""Turn the short names of a Compose file, such as `web`, `web.2` or `data`, into full names."""

from collections.abc import Callable, Collection, Iterator, Sequence

from meshswarm.actions.stacks.folder import ProjectFolder, find_folder
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.model.job import Job
from meshswarm.store.lookups.names import MIN_ID_LENGTH
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.stacks.project import find_project, load

TABLES = (Table.STACKS, Table.SERVICES, Table.JOBS)
"""The tables that `full_name` needs. Without the jobs, it finds only services."""


def full_name(
    view: View, text: str, folder: Callable[[], ProjectFolder | None] = find_folder
) -> str:
    """Return the full name of the service or job that `text` means, with its `.SLOT` if it has one.

    An exact name wins. Otherwise only the stack of `folder` counts, which is by default that of the
    working directory. Outside all projects, the name must be unique in the cluster. Text that
    matches nothing is returned as it is, since it may be an id.

    :raises Conflict: if several stacks have the name, or the stack runs another folder's project.
    :raises NotFound: if the name exists only outside the folder's stack, or only in its file.
    """
    names = (text, text.rpartition(".")[0])
    if any(name in view.service_ids or name in view.job_ids for name in names):
        return text
    stacks = sorted({stack for name in names for stack in _stacks_with(view, name)})
    by_id = _stacks_by_id(view, text.rpartition(".")[2])
    if not stacks:
        refuse_undeployed(view, names, folder)
        if not by_id:
            return text
    candidates = [f"{stack}_{text}" for stack in stacks]
    if (here := folder()) is None:
        if len(stacks) > 1:
            raise Conflict(
                f"{len(stacks)} stacks have {text!r}: {', '.join(candidates)}",
                hint="use the full name, or go to the project's folder",
            )
        return candidates[0] if stacks else text
    if here.stack not in stacks and (stacks or by_id != {here.stack}):
        hint = f"other stacks need the full name, or {MIN_ID_LENGTH} characters of an id"
        if stacks:
            refuse_undeployed(view, names, folder)
            hint = f"other stacks need the full name: {', '.join(candidates)}"
        raise NotFound(f"this project's stack {here.stack} has no service {text!r}", hint=hint)
    here.is_source(view)
    return f"{here.stack}_{text}" if stacks else text


def find_job(view: View, text: str, *, to_act: bool = False) -> Job:
    """Return the job that `text` means. Raises like `full_name`."""
    if text not in view.job_ids and not any(_stacks_with(view, text)):
        refuse_undeployed(view, [text], kind="job")
    return view.find_job(full_name(view, text), to_act=to_act)


def in_project(view: View, text: str, known: Collection[str]) -> str:
    """Return the full name of a volume, config or secret of this folder's project.

    An exact name wins, and text that matches nothing is returned as it is.
    """
    is_short = text not in known and any(name.endswith(f"_{text}") for name in known)
    here = find_folder() if is_short else None
    if here is None or f"{here.stack}_{text}" not in known:
        return text
    here.is_source(view)  # refuses the copy of a folder, if the view has the stacks
    return f"{here.stack}_{text}"


def volume_name(view: View, text: str) -> str:
    """Return the full name of a volume that tasks have used, or that has a standby."""
    held = {name for row in view.held_volumes.values() for name in places_of(row)}
    return in_project(view, text, held.union(*(row.volumes for row in view.volume_sets.values())))


def refuse_undeployed(
    view: View,
    names: Sequence[str],
    folder: Callable[[], ProjectFolder | None] = find_folder,
    kind: str = "service",
) -> None:
    """Raise `NotFound` if the project's file has an object of this kind and name."""
    ids = (key for table in (view.services, view.tasks) for key in table)
    if len(names[0]) >= MIN_ID_LENGTH and any(key.startswith(names[0]) for key in ids):
        return
    try:
        if (here := folder()) is None or here.path is None or here.stack in view.git_stacks:
            return
        loaded = load(find_project())
    except MeshswarmError:  # the caller reports the unknown name, and `up` the file's faults
        return
    known = {(content.kind.value, content.name) for content in loaded.files}
    known |= {
        ("volume", x.source or "") for service in loaded.spec.services for x in service.task.mounts
    }
    known |= {("job", job.name) for job in loaded.spec.jobs}
    known |= {
        ("service", x)
        for x in (*loaded.left_out, *(service.name for service in loaded.spec.services))
    }
    for short in (name.removeprefix(f"{here.stack}_") for name in names):
        is_stack = short == here.stack and not (short in view.stacks or view.services_of(short))
        if is_stack or (kind, f"{here.stack}_{short}") in known:
            only = f" {short}" if kind in ("service", "job") and not is_stack else ""
            message = f"{short} is in this project's file, but is not deployed"
            if view.services and not view.services_of(here.stack):
                message += ", or your key may not see it"
            raise NotFound(message, hint=f"meshswarm up -d{only}")


def _stacks_with(view: View, name: str) -> Iterator[str]:
    for table in (view.services, view.jobs):
        for row in table.values():
            if row.spec.stack and row.spec.name == f"{row.spec.stack}_{name}":
                yield row.spec.stack


def _stacks_by_id(view: View, text: str) -> set[str | None]:
    """Return the stacks in which a short word, such as `db`, happens to begin an id."""
    if not 0 < len(text) < MIN_ID_LENGTH:
        return set()
    return {
        *(row.spec.stack for key, row in view.services.items() if key.startswith(text)),
        *(row.spec.stack for key, row in view.jobs.items() if key.startswith(text)),
        *(row.stack for key, row in view.tasks.items() if key.startswith(text)),
    }
