"""Read Docker's `ContainerSpec`, which has the values of `shape.with_defaults`."""

import base64
import json
import posixpath
import re
from collections import Counter
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

from meshswarm import placeholders
from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.specs import names
from meshswarm.api.docker.specs.findings import Findings
from meshswarm.api.docker.specs.shape import SECOND
from meshswarm.model.file import FOLDERS, FileUse
from meshswarm.model.service import HealthCheck, RuntimeKind, TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.view import View

LEAST_INTERVAL_NS = 1_000_000
"""Engines refuse shorter times in a health check."""

_IMAGE = re.compile(
    r"(?:(?:[\w.-]+|\[[\w:.]+\])(?::[0-9]+)?/)?"  # the registry
    r"[a-z0-9][a-z0-9._/-]*(?::\w[\w.-]*)?(?:@[\w+.-]+:\w+)?",
    re.ASCII,
)


def container_task(view: View, posted: Json, runtime: RuntimeKind, found: Findings) -> TaskSpec:
    """Return a task with all that the `ContainerSpec` says."""
    variables = [one.partition("=") for one in posted.get("Env", ())]
    environment = {name: text for name, sign, text in variables if sign}
    if not all(name for name, _, _ in variables):
        found.faults.append("ContainerSpec.Env: a variable has no name")
    entrypoint, health = posted.get("Command"), posted.get("Healthcheck", {})
    is_disabled = health.get("Test", ())[:1] == ["NONE"]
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
        mounts=tuple(_mount(one, found) for one in posted.get("Mounts", ())),
        healthcheck=_healthcheck(health, found) if health and not is_disabled else None,
        healthcheck_disabled=is_disabled,
        stop_signal=posted.get("StopSignal"),
        stop_grace_period_s=posted["StopGracePeriod"] / SECOND,
        files=tuple(_files(view, posted, runtime, found)),
        options=_options(posted, found),
    )
    _check(task, found)
    return task


def _check(task: TaskSpec, found: Findings) -> None:
    if task.runtime is RuntimeKind.DOCKER and not task.image:
        found.faults.append("ContainerSpec: image reference must be provided")
    if task.image and (len(task.image) > 500 or not _IMAGE.fullmatch(task.image)):
        found.faults.append(f"ContainerSpec: {task.image[:80]!r} is not a valid repository/tag")
    targets = Counter(one.target for one in task.mounts) + Counter(one.target for one in task.files)
    twice = (path for path, count in targets.items() if count > 1)
    found.faults += (f"ContainerSpec: duplicate target {path[:80]!r}" for path in twice)
    sources = (mount.source or "" for mount in task.mounts)
    for text in (*task.environment.values(), task.options.get("hostname", ""), *sources):
        try:
            placeholders.check(text)
        except placeholders.UnknownPlaceholder as error:
            found.faults.append(f"ContainerSpec: {error}")


def _options(posted: Json, found: Findings) -> dict[str, Any]:
    dns = posted["DNSConfig"]
    limits = {
        one.get("Name", ""): {"soft": one.get("Soft", 0), "hard": one.get("Hard", 0)}
        for one in posted.get("Ulimits", ())
    }
    for address in dns.get("Nameservers", ()):
        _check_address(address, "DNSConfig.Nameservers", found)
    options = {
        **{name: posted.get(key) for key, name in names.SAME_OPTIONS.items()},
        **{name: dns.get(key) for key, name in names.DNS_OPTIONS.items()},
        "extra_hosts": list(_hosts(posted, found)),
        "security_opt": list(_security(posted.get("Privileges", {}), found)),
        "ulimits": limits,
        "isolation": posted["Isolation"] != "default" and posted["Isolation"],
    }
    return {name: value for name, value in options.items() if value}


def _check_address(text: str, field: str, found: Findings) -> None:
    try:
        ip_address(text)
    except ValueError:
        found.faults.append(f"ContainerSpec.{field}: {text[:80]!r} is not an IP address")


def _hosts(posted: Json, found: Findings) -> Iterator[str]:
    """Yield `NAME:ADDRESS` for each name in lines like those of /etc/hosts."""
    for line in posted.get("Hosts", ()):
        address, *hosts = line.split() or [""]
        if not hosts:
            found.faults.append(f"ContainerSpec.Hosts: write `ADDRESS NAME`, not {line[:80]!r}")
        elif address != "host-gateway":
            _check_address(address, "Hosts", found)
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
        except (ValueError, RecursionError):
            found.faults.append("Privileges.Seccomp.Profile is not JSON in base64")
    if posted.get("AppArmor", {}).get("Mode") == "disabled":
        yield "apparmor=unconfined"
    if posted.get("NoNewPrivileges"):
        yield "no-new-privileges"


def _mount(posted: Json, found: Findings) -> Mount:
    kind, target, source = MountKind(posted["Type"]), posted.get("Target", ""), posted.get("Source")
    field = f"ContainerSpec.Mounts, {target[:80]!r}"
    if not target:
        found.faults.append(f"{field}: the target must be an absolute path")
    elif not target.startswith("/"):  # Swarm accepts the service, and clients rely on that
        found.warnings.append(f"{field}: tasks will fail, since the target is not an absolute path")
    if kind is MountKind.BIND and not (source or "").startswith(("/", "{{")):
        found.faults.append(f"{field}: the source of a bind mount must be an absolute path")
    if kind is MountKind.VOLUME and (source or "").startswith("/"):
        found.faults.append(f"{field}: the source of a volume is a name; use the type bind")
    if kind is MountKind.IMAGE and not source:
        found.faults.append(f"{field}: the source must name an image")
    if kind is MountKind.TMPFS and source:
        found.faults.append(f"{field}: a tmpfs has no source")
    options = {one: posted.get(f"{one.value.title()}Options", {}) for one in MountKind}
    if any(given for one, given in options.items() if one is not kind):
        found.faults.append(f"{field}: it has options for another type than {kind.value}")
    own = options[kind]
    if "Options" in own:
        found.warnings.append(f"{field}: TmpfsOptions.Options has no effect")
    driver = own.get("DriverConfig", {})
    return Mount(
        kind=kind,
        target=target,
        source=source,
        read_only=posted.get("ReadOnly", False),
        driver=driver.get("Name"),
        driver_options=driver.get("Options", {}),
        labels=own.get("Labels", {}),
        propagation=own.get("Propagation"),
        create_host_path=kind is not MountKind.BIND or own.get("CreateMountpoint", False),
        no_copy=own.get("NoCopy", False),
        size_bytes=own.get("SizeBytes", 0),
        mode=own.get("Mode"),
        subpath=own.get("Subpath", ""),
        recursive=next((word for key, word in names.RECURSIVE.items() if key in own), "enabled"),
    )


def _healthcheck(posted: Json, found: Findings) -> HealthCheck:
    given: dict[str, Any] = {"retries": posted["Retries"]} if "Retries" in posted else {}
    for key, name in names.HEALTH_TIMES.items():
        if key in posted:
            given[f"{name}_s"] = posted[key] / SECOND
            if posted[key] < LEAST_INTERVAL_NS:
                found.faults.append(f"ContainerSpec.Healthcheck.{key} cannot be less than 1ms")
    test = tuple(posted.get("Test", ()))
    if test and (test[0] not in ("CMD", "CMD-SHELL") or len(test) < 2):
        found.faults.append("ContainerSpec.Healthcheck.Test: write CMD or CMD-SHELL and a command")
    every = {**names.HEALTH_TIMES, "Retries": "retries"}
    inherited = tuple(name for key, name in every.items() if key not in posted)
    return HealthCheck(test=test, inherited=inherited, **given)


def _files(view: View, posted: Json, runtime: RuntimeKind, found: Findings) -> Iterator[FileUse]:
    for kind, noun in names.FILE_NOUNS.items():
        for one in posted.get(f"{noun}s", ()):
            name, file = one.get(f"{noun}Name", ""), one.get("File", {})
            is_known = one.get(f"{noun}ID") == names.file_id(view, kind, name)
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
                is_template=row is not None and names.TEMPLATING in row.labels,
            )
