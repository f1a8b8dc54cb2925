"""Read configs and secrets: their definitions in a stack, and their use by services.

The content of a definition comes from a file, a variable or the definition itself. An external one
exists already, made with `meshswarm config create`. The content is read here, and stored in the
cluster together with the stack.
"""

import posixpath
import re
from collections.abc import Mapping
from contextlib import suppress

from attrs import field, frozen

from meshswarm.compose.attributes import parse_text
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, section, text
from meshswarm.compose.convert import build_specs
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.compose.source.assembly import Read
from meshswarm.compose.source.interpolate import Decrypt, Encrypted
from meshswarm.formats import placeholders, sops_files
from meshswarm.model.file import TEMPLATING, FileKind, FileUse, Reload
from meshswarm.model.service import RuntimeKind

MAX_BYTES = {FileKind.CONFIG: 1_000_000, FileKind.SECRET: 500_000}
"""The largest content of a config or secret. The store has the same limits."""

NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._-]{0,199}")
"""The valid names of configs and secrets."""

MAX_ID = 2**31 - 1
"""The largest number of a user or group."""

_SOURCES = ("file", "environment", "content", "external")


@frozen(kw_only=True)
class Content:
    """A config or secret that the stack's file defines."""

    kind: FileKind
    name: str
    """The full name in the cluster."""
    data: bytes = field(repr=False)
    labels: Mapping[str, str]


@frozen(kw_only=True)
class Definitions:
    """All configs, or all secrets, that a file defines."""

    kind: FileKind
    names: Mapping[str, str]
    """The full names by the names in the file, including external ones."""
    contents: tuple[Content, ...]
    templates: frozenset[str] = frozenset()
    """The names in the file of those that have a `template_driver`."""


# --- shapes -----------------------------------------------------------------------------------


def uses(cursor: Cursor) -> tuple[tuple[Section | str, Cursor], ...]:
    """Read the configs or secrets that a service uses, as names or mappings, with their places."""
    found: list[tuple[Section | str, Cursor]] = []
    for item in cursor.items():
        use = applied(section if item.is_mapping else text, item)
        if use is not None:
            found.append((use, item))
    return tuple(found)


def owner(cursor: Cursor) -> int:
    """Read the number of a user or group, quoted or not. Names may differ in another container."""
    value = cursor.scalar()
    if isinstance(value, int | float):
        cursor.not_in_compose(f"must be a string, not {cursor.kind}; quote it")
    if isinstance(value, str) and value.isascii() and value.isdigit():
        value = int(value[:12])
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= MAX_ID:
        raise NotRunnable(f"must be a number such as 1000, not {cursor.kind}")
    return value


def mode(cursor: Cursor) -> int:
    """Read permission bits such as 0440, quoted or not."""
    value = cursor.scalar()
    if isinstance(value, str):
        try:
            value = int(value, 8)
        except ValueError:
            value = None
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= 0o777:
        raise Unfit(f"must be permission bits such as 0440, not {cursor.kind}")
    return value


def secret_content(cursor: Cursor) -> str:
    """Read the content of a secret."""
    cursor.not_in_compose("only configs have `content`; for a secret write `environment` or `file`")
    return text(cursor)


def full_name(text: str) -> str:
    """Return the name, if it is a valid name in the cluster."""
    if not NAME.fullmatch(text):
        raise NotRunnable(
            f"`{text:.80}` is not a valid name: letters, digits and ._- after the first, "
            "up to 200 characters"
        )
    return text


def template_driver(text: str) -> str:
    """Return the name of the driver, if it is the only one that Docker has."""
    if text != "golang":
        raise NotRunnable(f"there is no template driver `{text:.40}`, only golang")
    return text


# --- definitions ------------------------------------------------------------------------------


def definitions(kind: FileKind, root: Section, stack: str, read: Read) -> Definitions:
    """Return the configs or secrets that the file defines.

    `read` returns a file by its absolute path.
    """
    if kind is FileKind.CONFIG or not root.cursor.session.is_preview:
        return _as_written(kind, root, stack, read)
    sections, used = root.get("secrets", {}), _used(kind, root)
    names = {key: f"{stack}_{key}" for key in sections}
    contents = (_for_preview(sections[key], key, names[key]) for key in sections if key in used)
    return Definitions(kind=kind, names=names, contents=tuple(contents))


def _as_written(kind: FileKind, root: Section, stack: str, read: Read) -> Definitions:
    sections: Mapping[str, Section] = root.get(f"{kind.value}s", {})
    used = _used(kind, root)
    is_preview = root.cursor.session.is_preview
    of_builds = dict(build_specs.secret_uses(root)) if kind is FileKind.SECRET else {}
    names: dict[str, str] = {}
    contents: list[Content] = []
    for key, defined in sections.items():
        is_external = bool(defined.get("external"))
        name = defined.get("name", key if is_external else f"{stack}_{key}")
        names[key] = name = f"{stack}_{key}" if is_preview and not is_external else name
        if not NAME.fullmatch(name):
            defined.cursor.cannot_run(
                f"`{name:.100}` is longer than 200 characters; give it a shorter `name`"
            )
        given = [source for source in _SOURCES if source in defined.places]
        if is_external:
            for other in sorted(defined.places.keys() & {*given, "labels"} - {"external"}):
                defined.at(other).cannot_run("an external one is not made here; remove this key")
            continue
        given = [source for source in given if source != "external"]
        if len(given) != 1:
            which = "file, environment or content"
            what = "needs" if not given else "has more than one, and needs just one, of"
            defined.cursor.fault(f"{what} {which}, or external: true")
            continue
        if key in of_builds:
            _check_for_build(defined, read)
        if key not in used and key in of_builds:
            continue  # only the client needs it
        if key not in used and _is_missing(defined, given[0], read):
            defined.at(given[0]).warn(f"no service uses the {kind.value} `{key}`: it is left out")
            continue
        data = _content(kind, defined, given[0], read)
        if data is not None and len(data) > MAX_BYTES[kind]:
            defined.at(given[0]).cannot_run(
                f"has {len(data)} bytes; a {kind.value} has at most {MAX_BYTES[kind]}"
            )
        labels = defined.get("labels", {}) | _templating(defined, data or b"")
        contents.append(Content(kind=kind, name=name, data=data or b"", labels=labels))
    templates = frozenset(
        key for key, section in sections.items() if section.get("template_driver")
    )
    return Definitions(kind=kind, names=names, contents=tuple(contents), templates=templates)


def _for_preview(defined: Section, key: str, name: str) -> Content:
    """Return a secret with the value of its variable. The deploy fills an empty one at random."""
    data = build_specs.chosen_for_preview(defined, key).encode()
    return Content(kind=FileKind.SECRET, name=name, data=data, labels={})


def _templating(defined: Section, data: bytes) -> dict[str, str]:
    """Return the label of a template, after checking its actions; nothing for other contents."""
    driver: str | None = defined.get("template_driver")
    if driver is None:
        return {}
    try:
        placeholders.check_template(data)
    except placeholders.BadTemplate as error:
        defined.at("template_driver").cannot_run(str(error))
    return {TEMPLATING: driver}


def _used(kind: FileKind, root: Section) -> set[str]:
    """Return the names that services and jobs use."""
    users = (*root.get("services", {}).values(), *root.get("jobs", {}).values())
    uses = [use for user in users for use, _ in user.get(f"{kind.value}s", ())]
    for user in users if kind is FileKind.SECRET else ():
        tls = user.get("x-meshswarm", {}).get("http", {}).get("tls")
        uses += tls.values.values() if isinstance(tls, Section) else ()
    return {use if isinstance(use, str) else use.get("source", "") for use in uses}


def _is_missing(defined: Section, source: str, read: Read) -> bool:
    """Return whether the file or variable with the content does not exist."""
    value = defined.get(source)
    if value is None or source == "content":
        return False
    if source == "environment":
        return value not in defined.cursor.session.variables.values
    try:
        return read(value) is None
    except OSError:
        return True


def _content(kind: FileKind, defined: Section, source: str, read: Read) -> bytes | None:
    """Return the defined content, or None after reporting why it cannot be read."""
    value, place = defined.get(source), defined.at(source)
    if value is None:
        return None
    match source:
        case "content":
            return str(value).encode()
        case "environment":
            found = place.session.variables.values.get(value)
            if isinstance(found, Encrypted) and kind is FileKind.SECRET:
                decrypt = _decrypter(place)
                if decrypt is None:
                    return None
                found = found.opened(decrypt).get(value)
            elif found is not None and place.variable(value) is None:
                return None
            if found is None:
                place.cannot_run(
                    f"the variable {value} is not set; set it in the environment or in `.env`"
                )
            return None if found is None else found.encode()
        case _:
            data = _read(place, value, read)
            return data and _opened(kind, defined, data)


def _opened(kind: FileKind, defined: Section, data: bytes) -> bytes | None:
    """Return the plain content of a secret's SOPS file, and any other file as it is."""
    place = defined.at("file")
    if not _is_to_open(defined, data):
        return data
    shown = posixpath.relpath(defined.get("file"), place.session.directory)
    if kind is FileKind.CONFIG:
        warn_of_ciphertext(place, shown, data)
        return data
    decrypt = _decrypter(place)
    return decrypt(shown, data) if decrypt else None


def _is_to_open(defined: Section, data: bytes) -> bool:
    own: Section | None = defined.get("x-meshswarm")
    return sops_files.is_encrypted(data) and (own is None or own.get("decrypt", True))


def _decrypter(place: Cursor) -> Decrypt | None:
    """Return the function that opens SOPS files. A stack that is only printed needs none."""
    decrypt = place.session.variables.decrypt
    if decrypt is None and place.session.report.is_for_run:
        place.fault("is encrypted with SOPS; use `meshswarm up` in the project's folder")
    return decrypt


def _check_for_build(defined: Section, read: Read) -> None:
    """Refuse a SOPS file as the secret of a build, which reads the file from the disk."""
    with suppress(OSError):  # the build reports a file that it cannot read
        if (path := defined.get("file")) and _is_to_open(defined, read(path) or b""):
            defined.at("file").cannot_run(
                "a SOPS file is not opened for a build; write `environment: NAME` and deploy under "
                "`sops exec-env`, or send the file as it is with `x-meshswarm: {decrypt: false}`"
            )


def warn_of_ciphertext(place: Cursor, shown: str, data: bytes) -> None:
    """Warn if a config or mounted file is a SOPS file."""
    if sops_files.format_of(data) is not None:
        place.warn(f"`{shown}` stays encrypted; a SOPS file is opened only as a secret's `file`")


def _read(place: Cursor, path: str, read: Read) -> bytes | None:
    shown = path.removeprefix(place.session.directory.rstrip("/") + "/")
    try:
        data: bytes | None = read(path)
        place.session.variables.budget.spend(len(data or b""))
    except (OSError, Unfit) as error:
        place.cannot_run(f"`{shown}` cannot be read: {error}")
        return None
    if data is None:
        place.cannot_run(
            f"there is no file `{shown}`; make it, or write `external: true` "
            "in place of `file` if the cluster has the content"
        )
    return data


# --- uses -------------------------------------------------------------------------------------


def uses_of(
    service: Section, every: tuple[Definitions, ...], runtime: RuntimeKind
) -> tuple[FileUse, ...]:
    """Return the files of a service. Different files at one target are an error."""
    found: dict[tuple[str, str], tuple[FileUse, Cursor]] = {}
    for defined in every:
        for written, place in service.get(f"{defined.kind.value}s", ()):
            use = _use(written, place, defined, runtime)
            if use is None:
                continue
            by = use.kind.value if runtime is RuntimeKind.PROCESS else ""
            before, earlier = found.get((by, use.target), (use, place))
            if before != use:
                where = f"{use.target}, where line {earlier.line}"
                place.cannot_run(f"is at {where} has another already")
            found[by, use.target] = (use, place)
    return tuple(use for use, _ in found.values())


def _use(
    written: Section | str, place: Cursor, defined: Definitions, runtime: RuntimeKind
) -> FileUse | None:
    long = Section(cursor=place, values={}, places={}) if isinstance(written, str) else written
    key = written if isinstance(written, str) else long.get("source")
    kind = defined.kind.value
    if key is None:
        if "source" not in long.places:
            place.fault(f"needs a `source`: which {kind} it is")
        return None
    if key not in defined.names:
        place.fault(f"there is no `{key:.80}` under the file's own `{kind}s`")
        return None
    target = long.get("target", key)
    try:
        target = target_of(defined.kind, target, runtime)
    except Unfit as error:
        long.at("target").refuse(error)
    return FileUse(
        kind=defined.kind,
        source=defined.names[key],
        target=target,
        uid=long.get("uid"),
        gid=long.get("gid"),
        mode=long.get("mode"),
        is_template=key in defined.templates,
    )


def target_of(kind: FileKind, target: str, runtime: RuntimeKind) -> str:
    """Return where a task has the file.

    That is an absolute path, or a name in a process's folder of files.
    """
    if runtime is RuntimeKind.PROCESS:
        if "/" in target:
            variable = f"$MESHSWARM_{kind.value.upper()}S_DIR"
            raise Unfit(f"a process has its {kind.value}s in {variable}: write a plain file name")
        return target
    start = "/run/secrets" if kind is FileKind.SECRET else "/"
    return posixpath.normpath(posixpath.join(start, target))


def signal(word: str) -> str:
    """Return the name of a signal, or "" for `none`."""
    return "" if word == "none" else parse_text.signal(word)


def reload_of(own: Section | None, files: tuple[FileUse, ...]) -> Reload | None:
    """Return how running tasks get new content."""
    change: Section | None = own.get("on_config_change") if own is not None else None
    if own is None or change is None:
        return None
    if "signal" not in change.places:
        change.cursor.fault("needs a `signal` for the tasks after a change: SIGHUP, or none")
    if not files:
        own.at("on_config_change").warn("has no effect: the service has no configs or secrets")
    return Reload(signal=change.get("signal", ""))
