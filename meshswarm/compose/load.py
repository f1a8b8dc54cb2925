"""The entry point of this package.

It makes a `StackSpec` and warnings from Compose text, or reports all errors at once.
"""

import posixpath
from collections.abc import Container, Iterator, Mapping
from functools import partial

from attrs import Factory, evolve, frozen

from meshswarm.compose import stack_name
from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.located_value import Cursor, Section, Session
from meshswarm.compose.attributes.table import TABLE
from meshswarm.compose.convert import dependencies, mounts
from meshswarm.compose.convert import stack as convert
from meshswarm.compose.convert.build_specs import Build, builds_of
from meshswarm.compose.convert.files import Content
from meshswarm.compose.convert.image_updates import with_rehearsed_updates
from meshswarm.compose.convert.project_files import (
    FilePacker,
    FolderEntry,
    FolderUse,
    Look,
    Taken,
    Writable,
    with_files,
)
from meshswarm.compose.convert.shared_namespaces import with_services, with_shared_folders
from meshswarm.compose.convert.standby_keys import exempt_in
from meshswarm.compose.convert.volume_backups import with_backups
from meshswarm.compose.default_names import normalised
from meshswarm.compose.diagnostics import Report
from meshswarm.compose.project import Project, SourceFile, variables_of
from meshswarm.compose.source import node_forms, yaml_source
from meshswarm.compose.source.assembly import Assembler, Read
from meshswarm.compose.source.interpolate import Decrypt, Variables, is_clean
from meshswarm.compose.source.yaml_source import MAIN, Origin
from meshswarm.compose.stack_name import NO_NAME, WithheldFiles, default_projects
from meshswarm.errors import Invalid
from meshswarm.model.given_names import Declared
from meshswarm.model.job import checked_cron_job, is_cron_job
from meshswarm.model.rollout import FailureAction
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec

__all__ = ["Loaded", "check", "load", "load_project", "normalised", "resolved"]


@frozen(kw_only=True)
class Loaded:
    """The content of a project's files."""

    spec: StackSpec
    files: tuple[Content, ...]
    """The stack's own configs and secrets. They must be stored in the cluster before the stack."""
    warnings: tuple[str, ...]
    """Warnings about things that work, but maybe not as the author expects.

    Each is one line with its place.
    """
    without_replicas: frozenset[str] = frozenset()
    """The full names of services for which the file does not set the number of replicas."""
    left_out: frozenset[str] = frozenset()
    """The full names of services whose profiles are not chosen."""
    builds: tuple[Build, ...] = ()
    """How the images of the services and jobs with `build` are built."""
    taken: tuple[Taken, ...] = ()
    """The files and folders of the project that services mount. `files` has their contents."""
    writable: tuple[Writable, ...] = ()
    """The paths of the project that services may write. Volumes and files replace them."""
    folders: tuple[FolderUse, ...] = ()
    """The mounts of the project's folders."""
    withheld: frozenset[str] = frozenset()
    """The real paths of the default stack's private files, which folders and builds lack."""
    directory: str = ""
    """The absolute path of the project's folder."""
    rollback_on_failure: bool = True
    """Whether the whole stack is rolled back if its deploy fails."""
    rehearses: bool | None = None
    """Whether the file asks for a rehearsal of each release, or of none; None for the default."""
    standby: bool | None = None
    """Whether the file asks for `standby: auto`, or refuses it; None if it says neither."""
    exempt: frozenset[str] = frozenset()
    """The full names of the services and jobs with `standby: false`."""
    declared: Mapping[str, Declared] = Factory(dict)
    """The volumes that the images declare, by service, as far as nodes have been asked."""
    renewed: frozenset[str] = frozenset()
    """The full names of the services that get new unnamed volumes."""
    reused: frozenset[str] = frozenset()
    """The earlier volumes with given names to which their services return."""
    is_settled: bool = False
    """Whether `spec` has the standbys that `standby` or the cluster's default have chosen."""
    unset: tuple[str, ...] = ()
    """A line with the places of each variable that is not set."""


def load(
    text: bytes,
    *,
    file: str,
    name: str | None,
    directory: str,
    environment: Mapping[str, str],
    read: Read,
) -> Loaded:
    """Return the stack that a single Compose file describes.

    `file` is the name of the file in errors, and `directory` the absolute project directory. See
    `load_project`.
    """
    assert posixpath.isabs(directory), f"{directory=} must be absolute"
    path = posixpath.join(directory, posixpath.basename(file))
    source_file = SourceFile(shown=file, path=path, data=text)
    project = Project(files=(source_file,), directory=directory, environment=environment, name=name)
    return load_project(project, read)


def load_project(
    project: Project, read: Read, look: Look | None = None, decrypt: Decrypt | None = None
) -> Loaded:
    """Return the stack that a project's files describe together.

    The name of the stack is that of the project, or COMPOSE_PROJECT_NAME, or the last `name:` in
    the files, or that of the directory. `read` returns other files by their absolute path, or None
    for missing ones. With `look`, which lists a path, the project's files that services mount
    read-only are sent with the stack. Without it the nodes must have them at the same paths.
    `decrypt` opens the SOPS files that secrets need. Without it, such secrets are errors.

    :raises Invalid: with one detail for each kind of error: `FILE:LINE, ...: PATH: MESSAGE`.
    """
    report = Report(project.files[0].shown)
    root, session = resolved(project, read, report, decrypt)
    made: Loaded | None = None
    if root is not None:
        cursor = Cursor(node=root, line=root.line, path="", pattern="", session=session)
        made = _made(cursor, project, read, look)
    report.raise_faults()
    assert made is not None, "a file without a stack has an error"
    return evolve(made, warnings=report.warnings, unset=report.unset)


def resolved(
    project: Project, read: Read, report: Report, decrypt: Decrypt | None = None
) -> tuple[yaml_source.Mapping | None, Session]:
    """Return all files as one tree, and the session with which its values are read.

    The tree is None if it cannot be made. `report` then has the errors.
    """
    if not is_clean(project.directory):
        report.fault(0, "", "the name of its directory is not valid UTF-8")
    variables = variables_of(project, read, report, decrypt)
    assembler = Assembler(report, read, project.directory, project.env_name)
    files = tuple(
        assembler.parsed(file.data, file.path, Origin(file.shown) if number else MAIN)
        for number, file in enumerate(project.files)
    )
    name = stack_name.stack_name(project, files, variables, report)
    values = {**variables.values, "COMPOSE_PROJECT_NAME": name}
    variables = Variables(values, variables.budget, decrypt)
    root = None
    if all(file.roots for file in files):
        root = assembler.assembled(files, variables)
    chosen = project.profiles or tuple(
        part.strip() for part in values.get("COMPOSE_PROFILES", "").split(",")
    )
    left_out: tuple[yaml_source.Entry, ...] = ()
    if root is not None:
        root = node_forms.renewed(root, report)
        # Without any profile, "" is chosen: `profiles: ["${GPU:-}"]` then means always.
        root, left_out = dependencies.chosen(root, frozenset(chosen))
    return root, Session(
        table=TABLE,
        report=report,
        variables=variables,
        directory=project.directory,
        name=name,
        left_out=left_out,
        included_env_files=tuple(assembler.env_files),
        is_preview=bool(project.preview_host),
    )


def check(root: yaml_source.Mapping, session: Session, read: Read) -> None:
    """Report to the session the errors in the tree from `resolved`."""
    cursor = Cursor(node=root, line=root.line, path="", pattern="", session=session)
    section = value_types.section(cursor)
    _check_left_out(session)
    if section is not None:
        spec, _ = convert.stack_spec(section, name=session.name, read=read)
        with_cron_jobs(with_backups(spec, section), section)


def _check_left_out(session: Session) -> None:
    """Report errors in services whose profiles are not chosen. Compose refuses them too."""
    separate = Report(session.report.file, is_for_run=False)
    for entry in session.left_out:
        service = Cursor(
            node=entry.value,
            line=entry.line,
            path=f"services.{entry.key}",
            pattern="services.*",
            session=evolve(session, report=separate),
        )
        value_types.section(service)
    for file, fault in separate.faults:
        session.report.not_in_compose(fault.line, fault.path, fault.message, file=file)


def _rolls_back(root: Section) -> bool:
    """Return whether a failed deploy is undone. A file that asks for a pause gets that instead."""
    deploys = (service.get("deploy") for service in root.get("services", {}).values())
    policies = (deploy.get("update_config") for deploy in deploys if deploy)
    pauses = any(
        policy.get("failure_action") is FailureAction.PAUSE for policy in policies if policy
    )
    own = root.get("x-meshswarm")
    return bool(own.get("rollback_on_failure", not pauses)) if own else not pauses


def _withheld(project: Project, root: Section, read: Read, look: Look) -> WithheldFiles | None:
    """Return the files that this stack must not get, after reporting the places that name one.

    Return None unless the project is a preview, or has env files and another name than by default.
    """
    if not (project.env_files or project.preview_host):
        return None
    # Errors of the default stack do not concern this one.
    trees = [resolved(other, read, Report("")) for other in default_projects(project, read)]
    if (owner := trees[0][1].name) == root.cursor.session.name and not project.preview_host:
        return None
    sections = (
        value_types.section(Cursor(node=tree, line=tree.line, path="", pattern="", session=session))
        for tree, session in trees
        if tree is not None
    )
    withheld = WithheldFiles(project, root, filter(None, sections), look)
    withheld.refuse_uses(root, owner)
    return withheld


def _made(cursor: Cursor, project: Project, read: Read, look: Look | None) -> Loaded | None:
    name, root = cursor.session.name, value_types.section(cursor)
    _check_left_out(cursor.session)
    if root is None:
        return None
    root = mounts.with_shared(root)
    spec, files = convert.stack_spec(root, name=name, read=read)
    taken: tuple[Taken, ...] = ()
    writable: tuple[Writable, ...] = ()
    folders: tuple[FolderUse, ...] = ()
    withheld: WithheldFiles | None = None
    if look is not None:
        withheld = _withheld(project, root, read, look)
        packer = FilePacker(name, project.directory, read, withheld.look if withheld else look)
        spec = with_files(spec, root, packer)
        taken, writable, folders = packer.taken, tuple(packer.writable), tuple(packer.folders)
        files += tuple(content for part in taken for content in part.contents)
    own = root.get("x-meshswarm")
    if (rehearses := own.get("rehearse") if own else None) is not None:
        spec = with_services(spec, partial(with_rehearsed_updates, rehearses=rehearses))
    silent = frozenset(
        f"{name}_{key}"
        for key, section in root.get("services", {}).items()
        if section.get("scale") is None
        and ((deploy := section.get("deploy")) is None or deploy.get("replicas") is None)
    )
    whole = with_shared_folders(with_cron_jobs(with_backups(spec, root), root), folders)
    builds = builds_of(root, spec)
    if withheld is not None:
        builds = tuple(map(withheld.from_context, builds))
    return Loaded(
        spec=whole,
        files=files,
        warnings=(),
        without_replicas=silent,
        left_out=frozenset(f"{name}_{entry.key}" for entry in cursor.session.left_out),
        builds=builds,
        taken=taken,
        writable=writable,
        folders=folders,
        withheld=frozenset(withheld.left_out if withheld else ()),
        directory=cursor.session.directory,
        rollback_on_failure=_rolls_back(root),
        rehearses=rehearses,
        standby=own.get("standby") if own else None,
        exempt=frozenset(f"{name}_{key}" for key in exempt_in(root)),
    )


def with_cron_jobs(stack: StackSpec, root: Section) -> StackSpec:
    """Return the stack with a job in place of each such service."""
    scheduled = {spec.name for spec in stack.services if is_cron_job(spec)}
    services, jobs = [], list(stack.jobs)
    for written in stack.services:
        section = root.get("services")[written.name.removeprefix(f"{stack.name}_")]
        spec = _without_waits(written, scheduled, section)
        if spec.name not in scheduled:
            services.append(spec)
            continue
        holder: Section = section.get("deploy") or section
        try:
            jobs.append(checked_cron_job(spec))
        except Invalid as error:
            holder.at("labels").cannot_run(error.message)
    return evolve(stack, services=tuple(services), jobs=tuple(jobs))


def _without_waits(spec: ServiceSpec, scheduled: set[str], section: Section) -> ServiceSpec:
    """Return the service without its dependencies on scheduled ones, which Swarm ignores too."""
    owners = (spec.task.network_service, spec.task.pid_service, spec.task.ipc_service)
    for job in sorted(scheduled.intersection(dependency.service for dependency in spec.depends_on)):
        which = f"{job}, which its labels run on a schedule"
        if job in owners:
            section.cursor.cannot_run(f"cannot share a namespace with {which}")
        else:
            section.cursor.warn(f"does not wait for {which}")
    waits = tuple(
        dependency for dependency in spec.depends_on if dependency.service not in scheduled
    )
    return evolve(spec, depends_on=waits)


# --- a file that was pasted into the dashboard ----------------------------------------------------
# Such a file has no project folder and no environment. It must get neither from the manager that
# reads it, so every other file is refused, and its variables are those that were pasted with it.

FILE = "compose.yml"

UNNAMED = f"{FILE}: the stack has no name; type one, or write `name:` in the file"

_FOLDER = "/(-)"
"""Stands for the project's folder. Its name gives no name for the stack."""

_NO_FILES = "a pasted file has no other files; use `meshswarm up` in the project's folder"


def load_pasted(text: bytes, variables: bytes, name: str | None) -> Loaded:
    """Return the stack of this text. `variables` is the content of its `.env`.

    :raises Invalid: with a detail for each error, as `load_project` does.
    """

    def read(path: str) -> bytes:
        if path != f"{_FOLDER}/.env":
            raise OSError(_NO_FILES)
        return variables

    def look(path: str, limit: int) -> tuple[FolderEntry, ...]:
        raise OSError(f"cannot be sent: {_NO_FILES}")

    source = SourceFile(shown=FILE, path=f"{_FOLDER}/{FILE}", data=text)
    project = Project(files=(source,), directory=_FOLDER, environment={}, name=name)
    try:
        loaded = load_project(project, read, look)
    except Invalid as error:
        details = [_reworded(detail) for detail in error.details]
        # A file with errors may well have a name that could not be read.
        others = [detail for detail in details if detail is not UNNAMED]
        if others and others != details:
            message = f"{FILE} has {'an error' if len(others) == 1 else f'{len(others)} errors'}"
            raise Invalid(message, details=others) from error
        raise Invalid(error.message, details=details) from error
    faults = [f"{line}; give it a value under Variables" for line in loaded.unset]
    if loaded.builds or loaded.writable:
        root, _ = resolved(project, read, Report(FILE))
        mounting = {
            writable.service.removeprefix(f"{loaded.spec.name}_") for writable in loaded.writable
        }
        faults += _needs_of_folder(root, mounting)
    if not faults and (loaded.writable or _FOLDER in repr(loaded.spec)):
        faults.append(f"{FILE}: has a relative path, but {_NO_FILES}")
    if faults:
        raise Invalid(f"{FILE} needs more than was pasted", details=faults)
    return loaded


def _reworded(detail: str) -> str:
    if NO_NAME in detail:
        return UNNAMED
    return detail.replace(f"{_FOLDER}/", "").replace(_FOLDER, ".")


def _needs_of_folder(root: yaml_source.Mapping | None, mounting: Container[str]) -> Iterator[str]:
    """Yield an error for each `build`, and for the `volumes` of the services in `mounting`."""
    for group in _entries(root):
        for workload in _entries(group.value) if group.key in ("services", "jobs") else ():
            for entry in _entries(workload.value):
                place = f"{FILE}:{entry.line}: {group.key}.{workload.key}.{entry.key}"
                if entry.key == "build":
                    yield f"{place}: {_NO_FILES}"
                elif entry.key == "volumes" and workload.key in mounting:
                    yield f"{place}: has a relative path, but {_NO_FILES}"


def _entries(node: object) -> tuple[yaml_source.Entry, ...]:
    return tuple(node.entries) if isinstance(node, yaml_source.Mapping) else ()
