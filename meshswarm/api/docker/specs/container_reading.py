"""Read Docker's `ContainerSpec`, and collect what is wrong with a posted spec or has no effect.

The spec has the values of `shape.with_defaults`.
"""

import base64
import json
import posixpath
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from attrs import Factory, define

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.specs import shape
from meshswarm.api.docker.specs.shape import GRACE_PERIOD_NS, SECOND
from meshswarm.formats import placeholders
from meshswarm.model.file import FOLDERS, TEMPLATING, FileUse
from meshswarm.model.service import HealthCheck, RuntimeKind, TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.dns import is_address
from meshswarm.store.view import View

LEAST_INTERVAL_NS = 1_000_000
"""Engines refuse shorter times in a health check."""

_COMPONENT = "(?>[a-z0-9]++(?:(?:__|[._]|-++)[a-z0-9]++)*)"
_IMAGE = re.compile(
    r"(?:(?:[\w.-]+|\[[\w:.]+\])(?::[0-9]+)?/)?"  # the registry
    rf"(?P<path>{_COMPONENT}(?>(?:/{_COMPONENT})*))(?::\w[\w.-]{{0,127}})?"
    r"(?:@(?:sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128}))?",
    re.ASCII,
)


def container_task(view: View, posted: Json, runtime: RuntimeKind, found: Findings) -> TaskSpec:
    """Return a task with all that the `ContainerSpec` says."""
    variables = [variable.partition("=") for variable in posted.get("Env", ())]
    environment = {name: _text(text, found) for name, sign, text in variables if sign}
    if not all(name for name, _, _ in variables):
        found.doom("ContainerSpec.Env: a variable has no name")
    entrypoint, health = posted.get("Command"), posted.get("Healthcheck", {})
    is_disabled = _is_disabled(health.get("Test", []), found)
    healthcheck = _healthcheck(health, found) if health else None
    task = TaskSpec(
        runtime=runtime,
        image=posted.get("Image"),
        entrypoint=() if entrypoint == [""] else entrypoint and tuple(entrypoint),
        command=tuple(posted.get("Args", ())) or None,
        environment=environment,
        unset_variables=tuple(name for name, _, _ in variables if name not in environment),
        working_dir=posted.get("Dir"),
        user=posted.get("User"),
        labels=posted.get("Labels", {}),
        mounts=tuple(_mount(mount, found) for mount in posted.get("Mounts", ())),
        healthcheck=None if is_disabled else healthcheck,
        healthcheck_disabled=is_disabled,
        stop_signal=posted.get("StopSignal"),
        stop_grace_period_s=_grace_period_s(posted["StopGracePeriod"], found),
        files=tuple(_files(view, posted, runtime, found)),
        options=_options(posted, found),
    )
    _check(task, found)
    return task


def _check(task: TaskSpec, found: Findings) -> None:
    if task.runtime is RuntimeKind.DOCKER and not task.image:
        found.faults.append("ContainerSpec: image reference must be provided")
    if task.image and not _is_reference(task.image):
        found.faults.append(f"ContainerSpec: {task.image[:80]!r} is not a valid repository/tag")
    targets = Counter(mount.target for mount in task.mounts) + Counter(
        use.target for use in task.files
    )
    twice = (path for path, count in targets.items() if count > 1)
    found.faults += (f"ContainerSpec: duplicate target {path[:80]!r}" for path in twice)


def _is_reference(image: str) -> bool:
    """Return whether the text names an image in a registry. The id of an image does not."""
    parts = _IMAGE.fullmatch(image) if len(image) <= 1_000 else None
    return bool(parts and len(parts["path"]) <= 255 and not re.fullmatch("[0-9a-f]{64}", image))


def _text(template: str, found: Findings) -> str:
    """Return a value in which Swarm fills in templates."""
    try:
        return translated(template)
    except BadTemplate as error:
        found.faults.append(f"ContainerSpec: {error}")
        return template


def _grace_period_s(nanoseconds: int, found: Findings) -> float:
    if nanoseconds >= 0:
        return nanoseconds / SECOND
    found.warnings.append("ContainerSpec.StopGracePeriod has no effect, since it is negative")
    return GRACE_PERIOD_NS / SECOND


def _options(posted: Json, found: Findings) -> dict[str, Any]:
    dns = posted["DNSConfig"]
    limits = {
        ulimit.get("Name", ""): {"soft": ulimit.get("Soft", 0), "hard": ulimit.get("Hard", 0)}
        for ulimit in posted.get("Ulimits", ())
    }
    for address in dns.get("Nameservers", ()):
        if not is_address(address):
            found.faults.append(f"DNSConfig.Nameservers: {address[:80]!r} is not an IP address")
    if abs(posted.get("OomScoreAdj", 0)) > 1_000:
        found.doom("ContainerSpec.OomScoreAdj is not from -1000 to 1000")
    options = {
        **{name: posted.get(key) for key, name in shape.SAME_OPTIONS.items()},
        **{name: dns.get(key) for key, name in shape.DNS_OPTIONS.items()},
        "hostname": _text(posted.get("Hostname", ""), found),
        "extra_hosts": list(_hosts(posted, found)),
        "security_opt": list(_security(posted.get("Privileges", {}), found)),
        "ulimits": limits,
        "isolation": posted["Isolation"] != "default" and posted["Isolation"],
    }
    return {name: value for name, value in options.items() if value}


def _hosts(posted: Json, found: Findings) -> Iterator[str]:
    """Yield `NAME:ADDRESS` for each name in lines like those of /etc/hosts."""
    for line in posted.get("Hosts", ()):
        address, *hosts = line.split() or [""]
        if not hosts:
            found.warnings.append(
                f"ContainerSpec.Hosts: {line[:80]!r} has no effect; write `ADDRESS NAME`"
            )
        elif address != "host-gateway" and not is_address(address):
            found.doom(f"ContainerSpec.Hosts: {address[:80]!r} is not an IP address")
        yield from (f"{host}:{address}" for host in hosts)


def _security(posted: Json, found: Findings) -> Iterator[str]:
    if posted.get("CredentialSpec"):
        found.warnings.append("Privileges.CredentialSpec has no effect: it is for Windows")
    for key, value in posted.get("SELinuxContext", {}).items():
        if value:
            yield "label=disable" if key == "Disable" else f"label={key.lower()}:{value}"
    seccomp = posted.get("Seccomp", {})
    if seccomp.get("Mode") == "unconfined":
        yield "seccomp=unconfined"
    elif seccomp.get("Mode") == "custom":
        try:
            profile = json.loads(base64.b64decode(seccomp.get("Profile", ""), validate=True))
            yield f"seccomp={json.dumps(profile, separators=(',', ':'))}"
        except ValueError, RecursionError:
            found.faults.append("Privileges.Seccomp.Profile is not JSON in base64")
    if posted.get("AppArmor", {}).get("Mode") == "disabled":
        yield "apparmor=unconfined"
    if posted.get("NoNewPrivileges"):
        yield "no-new-privileges"


def _mount(posted: Json, found: Findings) -> Mount:
    kind, target = MountKind(posted["Type"]), posted.get("Target", "")
    source = _text(posted.get("Source", ""), found)
    field = f"ContainerSpec.Mounts, {target[:80]!r}"
    _check_paths(kind, source, target, field, found)
    if kind is MountKind.TMPFS and source:
        found.warnings.append(f"{field}: the source of a tmpfs has no effect")
        source = ""
    options = {
        mount_kind: posted.get(f"{mount_kind.value.title()}Options", {}) for mount_kind in MountKind
    }
    if any(given for mount_kind, given in options.items() if mount_kind is not kind):
        found.warnings.append(f"{field}: options for another type than {kind.value} have no effect")
    own = options[kind]
    if own.get("SizeBytes", 0) < 0:
        found.warnings.append(f"{field}: a negative size has no effect")
    if "Options" in own:
        found.warnings.append(f"{field}: TmpfsOptions.Options has no effect")
    for text in (target, *own.get("Labels", {}).values()):
        if "{{" in text:
            _text(text, found)  # Swarm refuses a bad template here too
            found.warnings.append(f"{field}: templates in targets and labels are not filled in")
    driver = own.get("DriverConfig", {})
    # The engine would take a relative source that it may create for the name of a volume.
    creates = kind is not MountKind.BIND or (
        _is_path(source) and own.get("CreateMountpoint", False)
    )
    return Mount(
        kind=kind,
        target=target,
        source=source or None,
        read_only=posted.get("ReadOnly", False),
        driver=driver.get("Name"),
        driver_options={key: _text(text, found) for key, text in driver.get("Options", {}).items()},
        labels=own.get("Labels", {}),
        propagation=own.get("Propagation"),
        create_host_path=creates,
        no_copy=own.get("NoCopy", False),
        size_bytes=max(own.get("SizeBytes", 0), 0),
        mode=own.get("Mode"),
        subpath=own.get("Subpath", ""),
        recursive=next((word for key, word in shape.RECURSIVE.items() if key in own), "enabled"),
    )


def _is_path(source: str) -> bool:
    return source.startswith(("/", "{{"))


def _check_paths(kind: MountKind, source: str, target: str, field: str, found: Findings) -> None:
    if not target.startswith("/"):
        found.doom(f"{field}: the target is not an absolute path")
    if kind is MountKind.BIND and not _is_path(source):
        found.doom(f"{field}: the source of a bind mount is not an absolute path")
    if kind is MountKind.VOLUME and source.startswith("/"):
        found.doom(f"{field}: the source of a volume is a path instead of a name")
    if kind is MountKind.IMAGE and not source:
        found.doom(f"{field}: the source names no image")


def _is_disabled(test: list[str], found: Findings) -> bool:
    """Return whether the test turns health checks off. Engines run none of an unknown kind."""
    if not test or (test[0] in ("CMD", "CMD-SHELL") and len(test) > 1):
        return False
    if test[0] != "NONE":
        found.warnings.append(
            "ContainerSpec.Healthcheck has no effect: Test needs CMD or CMD-SHELL, and a command"
        )
    return True


def _healthcheck(posted: Json, found: Findings) -> HealthCheck:
    given: dict[str, Any] = {"retries": posted["Retries"]} if "Retries" in posted else {}
    for key, name in shape.HEALTH_TIMES.items():
        if key in posted:
            given[f"{name}_s"] = posted[key] / SECOND
            if posted[key] < LEAST_INTERVAL_NS:
                found.faults.append(f"ContainerSpec.Healthcheck.{key} cannot be less than 1ms")
    test = tuple(posted.get("Test", ()))
    every = {**shape.HEALTH_TIMES, "Retries": "retries"}
    inherited = tuple(name for key, name in every.items() if key not in posted)
    return HealthCheck(test=test, inherited=inherited, **given)


def _files(view: View, posted: Json, runtime: RuntimeKind, found: Findings) -> Iterator[FileUse]:
    for kind, noun in shape.FILE_NOUNS.items():
        for use in posted.get(f"{noun}s", ()):
            name, file = use.get(f"{noun}Name", ""), use.get("File", {})
            is_known = use.get(f"{noun}ID") == shape.file_id(view, kind, name)
            row = view.file(kind, name)
            if not is_known or row is None:
                found.faults.append(f"{kind.value} not found: {name[:80]}")
            owners = [file.get(key) or "0" for key in ("UID", "GID")]
            if not file.get("Name") or not all(re.fullmatch("[0-9]{1,9}", n) for n in owners):
                found.faults.append(f"{kind.value} {name[:80]} needs File.Name, and numeric owners")
                continue
            folder = FOLDERS[kind] if runtime is RuntimeKind.DOCKER else ""
            yield FileUse(
                kind=kind,
                source=name,
                target=posixpath.normpath(posixpath.join(folder, file["Name"])),
                uid=int(owners[0]),
                gid=int(owners[1]),
                mode=file.get("Mode", 0o444) & 0o7777,
                is_template=row is not None and TEMPLATING in row.labels,
            )


# --- from Go's templates to our placeholders ------------------------------------------------------
# All values are strings that only the task's node knows. So functions that join strings can be
# applied here, with the placeholders as their arguments. Conditions and loops cannot.

MAX_TEMPLATE_CHARACTERS = 4_096
"""The longest action in a template of a service, and its longest result."""

MAX_TEMPLATE_ACTIONS = 100
"""The most actions in one value of a service."""

_STRING = r'"(?:[^"\\\n]|\\.)*+"|`[^`]*+`'
_ACTION = re.compile(
    rf"\{{\{{(?P<before>-\s)?(?:/\*(?s:.*?)\*/\s?|"
    rf"(?P<body>(?:{_STRING}|(?!\s-\}}\}})[^\"`}}])*+))"
    r"(?P<after>\s?-)?\}\}"
)
_WORD = re.compile(rf"{_STRING}|\||[^\s|]+")
_LABEL = re.compile(rf"{re.escape(placeholders.LABELS)}\.([^\W\d]\w*)")
_VERB = re.compile("(%.?)", re.DOTALL)
_MARK = "\0"
"""Encloses a placeholder in a value. Engines allow this character in no variable or path."""


class BadTemplate(ValueError):
    """A template that Go refuses, or that needs more than placeholders."""


def translated(template: str) -> str:
    """Return the text for `placeholders.filled` with the same result. Raises `BadTemplate`."""
    if "{{" not in template:
        return template
    if _MARK in template:
        raise BadTemplate("a template cannot contain a null character")
    if template.count("{{") > MAX_TEMPLATE_ACTIONS:
        raise BadTemplate(f"a value may have {MAX_TEMPLATE_ACTIONS} actions at most")
    parts, at, trims = [], 0, False
    while (start := template.find("{{", at)) >= 0:
        action = _ACTION.match(template, start)
        if action is None:
            raise BadTemplate(f"`{template[start:]:.80}` is an unclosed action")
        text = template[at:start].lstrip() if trims else template[at:start]
        parts.append(text.rstrip() if action["before"] else text)
        if action["body"] is not None:
            parts.append(_value(action["body"]))
        at, trims = action.end(), bool(action["after"])
    parts.append(template[at:].lstrip() if trims else template[at:])
    return _written("".join(parts))


def _written(value: str) -> str:
    pieces = value.split(_MARK)
    texts = [text.replace("{{", '{{"{{"}}') for text in pieces[::2]]
    if any(text.endswith("{") for text in texts[:-1]):
        raise BadTemplate("a single brace cannot come right before a placeholder")
    pieces[::2], pieces[1::2] = texts, [f"{{{{{name}}}}}" for name in pieces[1::2]]
    return "".join(pieces)


def _value(pipeline: str) -> str:
    """Return the value of commands between `|`. Each value is the next command's last argument."""
    if len(pipeline) > MAX_TEMPLATE_CHARACTERS:
        raise BadTemplate(f"an action may have {MAX_TEMPLATE_CHARACTERS:,} characters at most")
    words: list[str] = []
    piped: list[str] = []
    for word in (*_WORD.findall(pipeline), "|"):
        if word != "|":
            words.append(word)
        else:
            words, piped = [], [_command(words, piped)]
    return piped[0]


def _command(words: list[str], piped: list[str]) -> str:
    match words:
        case ["index", placeholders.LABELS, name] if not piped and re.fullmatch(
            r'"[^"\\}]*"', name
        ):
            return f"{_MARK}{' '.join(words)}{_MARK}"
        case ["print", *rest]:
            return _joined("", [*map(_operand, rest), *piped])
        case ["join", separator, *rest]:
            return _joined(_operand(separator), [*map(_operand, rest), *piped])
        case ["printf", form, *rest]:
            return _formatted(_operand(form), [*map(_operand, rest), *piped])
        case [word] if not piped:
            return _operand(word)
    raise _unsupported(" ".join(words))


def _operand(word: str) -> str:
    if word in (*placeholders.KNOWN, placeholders.LABELS):
        return f"{_MARK}{word}{_MARK}"
    if label := _LABEL.fullmatch(word):
        return f'{_MARK}index {placeholders.LABELS} "{label[1]}"{_MARK}'
    try:
        if re.fullmatch(_STRING, word):
            text: str = word[1:-1] if word.startswith("`") else json.loads(word)
            if _MARK not in text:
                return text.encode().decode()  # refuses half a surrogate pair
    except ValueError:
        raise BadTemplate(f"the string {word:.80} has an escape that is not supported") from None
    raise _unsupported(word)


def _formatted(form: str, values: list[str]) -> str:
    pieces = _VERB.split(form)
    verbs = [verb for verb in pieces[1::2] if verb != "%%"]
    if len(verbs) != len(values) or not set(verbs) <= {"%s", "%v"}:
        raise BadTemplate("printf needs one `%s` or `%v` for each value, and has no other verbs")
    given = iter(values)
    pieces[1::2] = ["%" if verb == "%%" else next(given) for verb in pieces[1::2]]
    return _joined("", pieces)


def _joined(separator: str, values: list[str]) -> str:
    if sum(len(separator) + len(value) for value in values) > MAX_TEMPLATE_CHARACTERS:
        raise BadTemplate(f"an action may produce {MAX_TEMPLATE_CHARACTERS:,} characters at most")
    return separator.join(values)


def _unsupported(words: str) -> BadTemplate:
    known = ", ".join((*placeholders.KNOWN, placeholders.LABELS))
    return BadTemplate(
        f"there is no placeholder `{words:.80}`, only {known}, and the functions index, join, "
        'print and printf; for two braces as text, write {{"{{"}}'
    )


# --- what is wrong, and what has no effect --------------------------------------------------------


@define
class Findings:
    """Sentences for the client. Each begins with the field that it is about."""

    faults: list[str] = Factory(list)
    warnings: list[str] = Factory(list)
    unparsed: list[str] = Factory(list)
    """The faults for which Swarm answers with 500, not with 400."""

    def doom(self, sentence: str) -> None:
        """Warn of a value that Swarm accepts, although engines refuse to start a task with it."""
        self.warnings.append(f"{sentence}, so tasks will fail")

    def since(self, before: Findings) -> Findings:
        """Return the new findings. An update is not refused for what the service already has."""
        return Findings(
            _new(self.faults, before.faults),
            _new(self.warnings, before.warnings),
            _new(self.unparsed, before.unparsed),
        )


def _new(now: list[str], before: list[str]) -> list[str]:
    known = set(before)
    return [text for text in dict.fromkeys(now) if text not in known]
