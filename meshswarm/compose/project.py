"""Find the files of a project, like `docker compose`."""

import posixpath
from collections.abc import Iterator, Mapping, Sequence

from attrs import evolve, frozen

from meshswarm.compose.default_names import NAMES, OVERRIDES
from meshswarm.compose.diagnostics import Report
from meshswarm.compose.source import dotenv
from meshswarm.compose.source.assembly import Read
from meshswarm.compose.source.interpolate import Budget, Decrypt, Encrypted, Variables
from meshswarm.errors import Invalid, NotFound

STANDARD_INPUT = "-"

ENV_FILES = "COMPOSE_ENV_FILES"
"""The variable with the files that replace `.env`, separated by commas."""

_SETTINGS = ("COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR", "COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME")
"""The variables that choose the stack. Commands must be able to read them without a key."""


@frozen(kw_only=True)
class Asked:
    """The project options of the command line."""

    files: tuple[str, ...] = ()
    """The paths of Compose files or of their folders, or `-`.

    If there are none, the default files are searched for.
    """
    name: str | None = None
    env_files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()


@frozen(kw_only=True)
class SourceFile:
    """The content of a Compose file."""

    shown: str
    """The name of the file in errors."""
    path: str
    """The absolute path, or `-` for standard input."""
    data: bytes


@frozen(kw_only=True)
class Project:
    """The files of a project, with its environment."""

    files: tuple[SourceFile, ...]
    """At least one file. Later ones are merged into the first."""
    directory: str
    """The absolute path where relative paths start."""
    environment: Mapping[str, str]
    name: str | None = None
    env_files: tuple[str, ...] = ()
    """Absolute paths of the files that replace `.env`."""
    profiles: tuple[str, ...] = ()
    found_from: str | None = None
    """The working folder, if its `.env` wins over that of the project, as in Compose."""
    preview_host: str = ""
    """The host name of a preview. A preview reads neither `.env` nor the sources of secrets."""

    @property
    def env_name(self) -> str:
        """Return the name of the file that has a folder's variables by default."""
        return "preview.env" if self.preview_host else ".env"


def find(asked: Asked, *, here: str, environment: Mapping[str, str], read: Read) -> Project:
    """Return the project that the options mean in the folder `here`.

    :raises NotFound: if a named file does not exist, or neither this folder nor one above it has a
        Compose file.
    :raises Invalid: if a file cannot be read.
    """
    environment = {"PWD": here, **environment}  # services of the host may start without PWD
    named = asked.env_files or tuple(filter(None, environment.get(ENV_FILES, "").split(",")))
    env_files = tuple(_absolute(here, path) for path in named)
    paths = [path if path == STANDARD_INPUT else _absolute(here, path) for path in asked.files]
    if not paths:
        values = _variables_here(here, environment, env_files, read)
        paths = _from_environment(here, values) or _found_above(here, read)
    files = tuple(file for path in paths for file in _sources(path, here, read))
    first = files[0].path
    directory = here if first == STANDARD_INPUT else posixpath.dirname(first)
    return Project(
        files=files,
        directory=directory,
        environment=environment,
        name=asked.name,
        env_files=env_files,
        profiles=asked.profiles,
        found_from=None if directory == here or env_files or asked.files else here,
    )


def variables_of(
    project: Project, read: Read, report: Report, decrypt: Decrypt | None = None
) -> Variables:
    """Return the variables of the process, and those of `.env` that the process does not have."""
    if project.found_from is not None:
        nearer = evolve(project, directory=project.found_from, found_from=None)
        project = evolve(project, environment=variables_of(nearer, read, report, decrypt).values)
    if project.preview_host:
        own = {**project.environment, "PREVIEW_HOST": project.preview_host}
        project = evolve(project, environment=own)
    outer = Variables(project.environment, Budget(), decrypt)
    found: dict[str, str] = {}
    for path in project.env_files or (posixpath.join(project.directory, project.env_name),):
        shown = posixpath.relpath(path, project.directory)
        try:
            data = read(path)
        except OSError as error:
            # A folder `.env` is usually a virtual environment of Python. Compose skips it too.
            if project.env_files or not isinstance(error, IsADirectoryError):
                report.fault(0, "", f"cannot be read: {error}", file=shown)
            continue
        if data is None:
            if project.env_files:
                report.fault(0, "", "there is no such file", file=shown)
            continue
        found |= dotenv.parse_encrypted(data, report, file=shown, outer=outer, before=found)
    values = {**found, **project.environment}
    for name in _SETTINGS:
        if isinstance(value := values.get(name), Encrypted):
            message = f"{name} must not be encrypted; use `sops --unencrypted-regex ^COMPOSE_`"
            report.fault(0, "", message, file=value.file)
            del values[name]
    return Variables(values, outer.budget, decrypt)


def _absolute(here: str, path: str) -> str:
    return posixpath.normpath(posixpath.join(here, path))


def _variables_here(
    here: str, environment: Mapping[str, str], env_files: Sequence[str], read: Read
) -> Mapping[str, str]:
    """Return the variables of the process, with those of `env_files` or of `.env` in `here`."""
    report = Report(".env")
    asking = Project(files=(), directory=here, environment=environment, env_files=tuple(env_files))
    values = variables_of(asking, read, report).values
    report.raise_faults()
    return values


def _from_environment(here: str, values: Mapping[str, str]) -> list[str]:
    """Return the files that COMPOSE_FILE names."""
    separator = values.get("COMPOSE_PATH_SEPARATOR") or ":"
    return [
        path if path == STANDARD_INPUT else _absolute(here, path)
        for path in values.get("COMPOSE_FILE", "").split(separator)
        if path
    ]


def _found_above(here: str, read: Read) -> list[str]:
    for directory in _upwards(here):
        if found := _default_files(directory, read):
            return found
    raise NotFound(
        f"there is no Compose file in {here}, nor in a folder above it",
        hint="go to the project's folder, or name the file: meshswarm up -d -f FILE",
    )


def _default_files(directory: str, read: Read) -> list[str]:
    """Return the Compose file of a folder and its override file, as far as they exist."""
    if (first := _in(directory, NAMES, read)) is None:
        return []
    second = _in(directory, OVERRIDES, read)
    return [first] if second is None else [first, second]


def _upwards(directory: str) -> Iterator[str]:
    yield directory
    while (above := posixpath.dirname(directory)) != directory:
        directory = above
        yield directory


def _in(directory: str, names: Sequence[str], read: Read) -> str | None:
    """Return the first of these files that the folder has, or None."""
    for name in names:
        path = posixpath.join(directory, name)
        try:
            if read(path) is not None:
                return path
        except OSError:
            return path  # the file exists, and reading it later reports the error
    return None


def _sources(path: str, here: str, read: Read) -> list[SourceFile]:
    """Read a file, or the Compose file in a folder with its override file."""
    shown = path if path == STANDARD_INPUT else posixpath.relpath(path, here)
    shown = path if shown.startswith("../../") else shown
    try:
        data = read(path)
    except IsADirectoryError:
        inner = _default_files(path, read)
        if not inner:
            raise NotFound(
                f"there is no Compose file in {shown}", hint=f"it is called {' or '.join(NAMES)}"
            ) from None
        return [file for name in inner for file in _sources(name, here, read)]
    except OSError as error:
        raise Invalid(f"cannot read {shown}: {error.strerror or error}") from error
    if data is None:
        single = "" if {".", "/"} & set(shown) else f"; for one service: meshswarm up -d {shown}"
        raise NotFound(f"there is no file {shown}", hint=f"name the Compose file to deploy{single}")
    return [SourceFile(shown=shown, path=path, data=data)]
