"""Join all files of a project into one tree, with variables, `include` and `extends` resolved.

The order is that of Compose: for each file the variables, then `include`, then `extends`, then the
merge with the files before it. Paths stay as they are written. Each value knows the folder of its
relative paths.
"""

import posixpath
from collections.abc import Callable, Mapping
from typing import Any

from attrs import evolve, frozen

from meshswarm.compose.diagnostics import Report
from meshswarm.compose.source import dotenv, merging, yaml_source
from meshswarm.compose.source.interpolate import Encrypted, Variables, expanded
from meshswarm.compose.source.yaml_source import Entry, Node, Origin
from meshswarm.formats import sops_files

Read = Callable[[str], bytes | None]
"""Returns the content of the file at an absolute path, or None if there is no such file."""

MAX_FILES = 200
"""The largest number of files that `include` and `extends` may add to a project."""

MAX_INCLUDES = 1_000
"""The largest number of `include` entries. Those of a file count each time that it is included."""

MAX_EXTENDS = 100
"""The length of the longest chain of `extends`."""

_SECTIONS = ("services", "jobs", "volumes", "networks", "secrets", "configs", "models")
"""The sections that an included file adds to."""


@frozen
class ComposeFile:
    """One of the files of a project."""

    path: str
    """The absolute path, or `-` for standard input."""
    roots: tuple[Node, ...]
    """The YAML documents in the file."""


class _Stop(Exception):
    """The files cannot be joined. The error has been reported."""


class Assembler:
    """Joins files. `directory` is the project directory; other files are named relative to it.

    `env_name` is the file in an included project's folder that has its variables.
    """

    def __init__(self, report: Report, read: Read, directory: str, env_name: str = ".env") -> None:
        self._report = report
        self._read = read
        self._directory = directory
        self._env_name = env_name
        self._parsed: dict[Origin, tuple[Node, ...]] = {}
        self._extendable: dict[tuple[str, Variables], yaml_source.Mapping] = {}
        self._size = 0
        self._includes = 0
        self.env_files: list[tuple[str, Node]] = []
        """The paths of the included projects' files of variables, each with its place."""

    def parsed(self, data: bytes, path: str, origin: Origin) -> ComposeFile:
        """Return the file with its documents.

        A file that cannot be read is reported, and has none.
        """
        if sops_files.format_of(data) is not None:
            advice = "decrypt it, and move its passwords into the encrypted files of secrets"
            self._report.at(origin.file).fault(0, "", f"is encrypted with SOPS; {advice}")
            return ComposeFile(path, ())
        return ComposeFile(path, yaml_source.parse(data, self._report, origin))

    def assembled(
        self, files: tuple[ComposeFile, ...], variables: Variables
    ) -> yaml_source.Mapping | None:
        """Return the joined files, or None after reporting why they do not fit together."""
        try:
            return self._project(files, variables, ())
        except _Stop:
            return None

    def _project(
        self, files: tuple[ComposeFile, ...], variables: Variables, includers: tuple[str, ...]
    ) -> yaml_source.Mapping:
        whole: yaml_source.Mapping | None = None
        for file in files:
            for root in file.roots:
                if not isinstance(root, yaml_source.Mapping):
                    raise self._stop(root, f"must be a mapping, not {yaml_source.kind(root)}")
                own = expanded(root, variables)
                assert isinstance(own, yaml_source.Mapping)
                own = self._with_included(own, variables, (*includers, file.path))
                own = self._with_extended(own, variables, file.path)
                joined = own if whole is None else self._merged(whole, own, "")
                cleaned = merging.without_marks(joined)
                assert isinstance(cleaned, yaml_source.Mapping)
                whole = cleaned
        if whole is None:
            raise _Stop
        return whole

    def _merged(self, base: Node, over: Node, pattern: str) -> Node:
        self._size += base.size + over.size
        if self._size > 10 * yaml_source.MAX_NODES:
            raise self._stop(
                over, f"more than {10 * yaml_source.MAX_NODES} values, counting what is extended"
            )
        try:
            return merging.merged(base, over, pattern)
        except merging.Unmergeable as error:
            first = error.base
            where = f"{first.origin.file or self._report.file}:{first.line}"
            kinds = (
                f"{yaml_source.kind(error.over)} cannot be merged with {yaml_source.kind(first)}"
            )
            raise self._stop(error.over, f"{kinds} in {where}") from None

    def _stop(self, node: Node, message: str, path: str = "") -> _Stop:
        """Report why the files cannot be joined, and return the exception to raise."""
        self._report.fault(node.line, path, message, file=node.origin.file)
        return _Stop()

    def _file(self, path: str, asked: Node, directory: str) -> ComposeFile:
        """Read another file. `asked` is the place where it is named."""
        shown = posixpath.relpath(path, self._directory)
        origin = Origin(path if shown.startswith("../../..") else shown, directory)
        if origin not in self._parsed:
            if len(self._parsed) >= MAX_FILES:
                raise self._stop(asked, f"the project has more than {MAX_FILES} files")
            try:
                data = self._read(path)
            except OSError as error:
                is_written = isinstance(asked, yaml_source.Scalar) and asked.value == path
                name = path if is_written else shown
                message = f"`{name}` cannot be read: {error.strerror or error}"
                raise self._stop(asked, message) from error
            if data is None:
                raise self._stop(asked, f"there is no file `{shown}`")
            self._parsed[origin] = yaml_source.parse(data, self._report, origin)
        return ComposeFile(path, self._parsed[origin])

    # --- include ----------------------------------------------------------------------------------

    def _with_included(
        self, own: yaml_source.Mapping, variables: Variables, includers: tuple[str, ...]
    ) -> yaml_source.Mapping:
        """Return the file with the files that it includes. Its own definitions win."""
        include = _value(own, "include")
        own = _without(own, "include")
        if include is None or _is_null(include):
            return own
        if not isinstance(include, yaml_source.Sequence):
            raise self._stop(include, "must be a list of files", "include")
        for item in include.items:
            theirs = self._included(item, variables, includers)
            for section in _SECTIONS:
                own = self._with_section(own, theirs, section)
        return own

    def _with_section(
        self, own: yaml_source.Mapping, theirs: yaml_source.Mapping, section: str
    ) -> yaml_source.Mapping:
        added, present = _value(theirs, section), _value(own, section)
        if not isinstance(added, yaml_source.Mapping):
            return own
        if not isinstance(present, yaml_source.Mapping):
            return _with(own, Entry(line=added.line, key=section, value=added))
        joined = self._merged(added, present, section)
        return _with(own, Entry(line=present.line, key=section, value=joined))

    def _included(
        self, item: Node, variables: Variables, includers: tuple[str, ...]
    ) -> yaml_source.Mapping:
        """Load an entry of `include` as a project of its own, in its own folder."""
        self._includes += 1
        if self._includes > MAX_INCLUDES:
            message = f"files are included more than {MAX_INCLUDES} times; include each file once"
            raise self._stop(item, message, "include")
        start = item.origin.directory or self._directory
        paths = self._paths(item, "path")
        if not paths:
            raise self._stop(item, "needs a `path`", "include")
        first = posixpath.join(start, paths[0])
        given = self._paths(item, "project_directory")
        directory = posixpath.normpath(
            posixpath.join(start, given[0]) if given else posixpath.dirname(first)
        )
        for path in paths:
            if posixpath.normpath(posixpath.join(start, path)) in includers:
                raise self._stop(item, f"`{path}` includes itself", "include")
        files = tuple(
            self._file(posixpath.normpath(posixpath.join(start, path)), item, directory)
            for path in paths
        )
        inner = self._variables(item, directory, start, variables)
        return _with_outer_values(self._project(files, inner, includers), inner)

    def _variables(self, item: Node, directory: str, start: str, outer: Variables) -> Variables:
        """Return the variables of an included project.

        Outer variables win over those in its own files.
        """
        named = self._paths(item, "env_file")
        found: dict[str, str] = {}
        for path in named or [posixpath.join(directory, self._env_name)]:
            if path == "/dev/null":
                continue
            place = posixpath.normpath(posixpath.join(start, path))
            self.env_files.append((place, _value(item, "env_file") or item))
            shown = posixpath.relpath(place, self._directory)
            try:
                data = self._read(place)
            except OSError as error:
                if isinstance(error, IsADirectoryError) and not named:
                    continue
                message = f"`{shown}` cannot be read: {error.strerror or error}"
                raise self._stop(item, message, "include") from error
            if data is None and named:
                raise self._stop(item, f"there is no file `{path}`", "include")
            found |= dotenv.parse_encrypted(
                data or b"", self._report, file=shown, outer=outer, before=found
            )
        return Variables({**found, **outer.values}, outer.budget, outer.decrypt)

    def _paths(self, item: Node, key: str) -> list[str]:
        """Return the paths under a key of an `include` entry. A plain string is the `path`."""
        value = _value(item, key) if isinstance(item, yaml_source.Mapping) else None
        if isinstance(item, yaml_source.Scalar) and key == "path":
            value = item
        if value is None or _is_null(value):
            return []
        items = value.items if isinstance(value, yaml_source.Sequence) else (value,)
        return [self._text(item, f"include.{key}") for item in items]

    def _text(self, node: Node, path: str) -> str:
        if not isinstance(node, yaml_source.Scalar) or not isinstance(node.value, str):
            raise self._stop(node, "must be a string", path)
        if node.error:
            raise self._stop(node, node.error, path)
        return node.value

    # --- extends ----------------------------------------------------------------------------------

    def _with_extended(
        self, own: yaml_source.Mapping, variables: Variables, file: str
    ) -> yaml_source.Mapping:
        services = _value(own, "services")
        if not isinstance(services, yaml_source.Mapping):
            return own
        entries = tuple(
            evolve(entry, value=self._extended(entry, services, variables, ((file, entry.key),)))
            for entry in services.entries
        )
        return _with(own, Entry(line=services.line, key="services", value=_of(services, entries)))

    def _extended(
        self,
        entry: Entry,
        services: yaml_source.Mapping,
        variables: Variables,
        chain: tuple[tuple[str, str], ...],
    ) -> Node:
        """Return the service merged with the one that it extends, which may extend another."""
        service = entry.value
        extends = _value(service, "extends") if isinstance(service, yaml_source.Mapping) else None
        if extends is None or not isinstance(service, yaml_source.Mapping):
            return service
        path = f"services.{entry.key}.extends"
        name = _value(extends, "service") if isinstance(extends, yaml_source.Mapping) else extends
        other = _value(extends, "file") if isinstance(extends, yaml_source.Mapping) else None
        if name is None:
            raise self._stop(extends, "needs a `service`", path)
        wanted, file = self._text(name, path), chain[-1][0]
        if other is not None:
            start = extends.origin.directory or self._directory
            file = posixpath.normpath(posixpath.join(start, self._text(other, path)))
            services = self._services_in(file, other, variables)
        base = next(
            (other_entry for other_entry in services.entries if other_entry.key == wanted), None
        )
        if base is None:
            where = f"`{self._text(other, path)}`" if other else "this file"
            raise self._stop(extends, f"there is no service `{wanted:.80}` in {where}", path)
        if (file, wanted) in chain:
            circle = " -> ".join([name for _, name in chain] + [wanted])
            raise self._stop(extends, f"services extend each other: {circle}", path)
        if len(chain) > MAX_EXTENDS:
            message = f"has more than {MAX_EXTENDS} levels; extend the base service directly"
            raise self._stop(extends, message, path)
        found = self._extended(base, services, variables, (*chain, (file, wanted)))
        found = merging.without_marks(found)
        if isinstance(_value(service, "gpus"), yaml_source.Sequence):
            found = _without_word(found, "gpus")
        return self._merged(found, _without(service, "extends"), "services.*")

    def _services_in(self, path: str, asked: Node, variables: Variables) -> yaml_source.Mapping:
        """Return the services of another file. Only extended services are used."""
        known = self._extendable.get((path, variables))
        if known is not None:
            return known
        for root in self._file(path, asked, posixpath.dirname(path)).roots:
            services = _value(expanded(root, variables), "services")
            if isinstance(services, yaml_source.Mapping):
                self._extendable[path, variables] = services
                return services
        raise self._stop(asked, "that file has no `services`")


def _value(node: Node, key: str) -> Node | None:
    if not isinstance(node, yaml_source.Mapping):
        return None
    return next((entry.value for entry in node.entries if entry.key == key), None)


def _is_null(node: Node) -> bool:
    return isinstance(node, yaml_source.Scalar) and node.value is None


def _of(mapping: yaml_source.Mapping, entries: tuple[Entry, ...]) -> yaml_source.Mapping:
    return evolve(mapping, entries=entries)


def _without(mapping: yaml_source.Mapping, key: str) -> yaml_source.Mapping:
    return _of(mapping, tuple(entry for entry in mapping.entries if entry.key != key))


def _without_word(service: Node, key: str) -> Node:
    """Return a service without an attribute that is a word, such as `gpus: all`.

    A list in the extending service replaces it. Between files, Compose joins them.
    """
    if isinstance(service, yaml_source.Mapping) and isinstance(
        _value(service, key), yaml_source.Scalar
    ):
        return _without(service, key)
    return service


def _with(mapping: yaml_source.Mapping, entry: Entry) -> yaml_source.Mapping:
    """Return the mapping with this entry, which replaces an entry with the same key."""
    entries = {other.key: other for other in mapping.entries}
    entries[entry.key] = entry
    return _of(mapping, tuple(entries.values()))


def _with_outer_values(project: yaml_source.Mapping, variables: Variables) -> yaml_source.Mapping:
    """Return an included project. Its services' environment variables without a value get the value
    from `variables`."""
    services = _value(project, "services")
    if not isinstance(services, yaml_source.Mapping):
        return project
    entries = []
    for entry in services.entries:
        taken = _value(entry.value, "environment")
        if taken is not None and isinstance(entry.value, yaml_source.Mapping):
            given = evolve(_entry(entry.value, "environment"), value=_given(taken, variables))
            entry = evolve(entry, value=_with(entry.value, given))
        entries.append(entry)
    return _with(project, evolve(_entry(project, "services"), value=_of(services, tuple(entries))))


def _entry(mapping: yaml_source.Mapping, key: str) -> Entry:
    return next(entry for entry in mapping.entries if entry.key == key)


def _given(environment: Node, variables: Variables) -> Node:
    """Return a service's environment. Names without a value get the value from `variables`."""
    values: Mapping[Any, str] = variables.values

    def filled(node: yaml_source.Scalar, name: Any, start: str = "") -> Node:
        value = values[name]
        error = value.refusal(name) if isinstance(value, Encrypted) else node.error
        return evolve(node, value=start + value, error=error)

    match environment:
        case yaml_source.Mapping(entries=entries):
            return _of(
                environment,
                tuple(
                    evolve(entry, value=filled(entry.value, entry.key))
                    if isinstance(entry.value, yaml_source.Scalar)
                    and entry.value.value is None
                    and entry.key in values
                    else entry
                    for entry in entries
                ),
            )
        case yaml_source.Sequence(items=items):
            return evolve(
                environment,
                items=tuple(
                    filled(item, item.value, f"{item.value}=")
                    if isinstance(item, yaml_source.Scalar) and item.value in values
                    else item
                    for item in items
                ),
            )
        case _:
            return environment
