"""Translate the engine's descriptions of containers and images into the agent's values.

Field names are those of the engine's API (docs.docker.com/reference/api/engine).
"""

import hashlib
import json
import math
import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from attrs import evolve

from meshswarm.agent.runtimes.docker.containers.spec import (
    HOOKS_LABEL,
    NAMELESS,
    PREFIX,
    VOLUME_LABEL,
    WALLED_LABEL,
    hooks_text,
)
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.ids import Index, ServiceId, TaskId, Term
from meshswarm.model.entry import ENTRY
from meshswarm.model.node import ARCHITECTURES
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Fencing, Health, Reason
from meshswarm.store.assignments import Assignment

_EXITED = re.compile(r"Exited \((\d+)\)")


def is_same(container: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    """Return whether an inspected container belongs to the task, node and cluster of these
    labels."""
    found = container["Config"]["Labels"] or {}
    names = (f"{PREFIX}{key}" for key in ("cluster", "node", "task"))
    return all(found.get(name) == labels[name] for name in names)


def own_container(name: str, found: Mapping[str, Any] | None, labels: Mapping[str, str]) -> Held:
    """Return the state of the container that has a task's name; fail unless it is that task's."""
    if found is None:
        message = f"the engine has no container {name}, but does not release its name"
        raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message)
    held = held_of(found)
    if held is None or not is_same(found, labels):
        message = (
            f"a container named {name} is there already, and is not ours: "
            f"`docker rm {found['Id'][:12]}` removes it"
        )
        raise RuntimeFailure(Reason.CREATE_FAILED, message)
    return held


def image_for(image: str, platform: str | None) -> str:
    """Return the image's name for messages, with its platform if one is requested."""
    return image if platform is None else f"{image} for {platform}"


def is_for_platform(image: Mapping[str, Any], platform: str) -> bool:
    """Return whether an inspected image is for this `OS[/ARCH[/VARIANT]]`."""
    system, arch, variant, *_ = (*platform.lower().split("/"), "", "")
    return (
        system == image["Os"]
        and ARCHITECTURES.get(arch, arch) in ("", image["Architecture"])
        and variant in ("", image.get("Variant") or variant)
    )


def content_of(image: Mapping[str, Any], platform: str | None = None) -> str:
    """Return a hash of an inspected image's layers and settings; "" if they are not known.

    The id would not do, since the containerd store uses the digest of the index for it. Only the
    hashes of one engine can be compared.
    """
    if not image.get("RootFS", {}).get("Layers") or not is_for_platform(image, platform or "linux"):
        return ""
    parts = [image.get(key) for key in ("Architecture", "Variant", "RootFS", "Config")]
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()


def oci_platform(platform: str) -> dict[str, str]:
    """Return `OS[/ARCH[/VARIANT]]` as an object of the OCI image specification."""
    system, arch, variant, *_ = (*platform.lower().split("/"), "", "")
    parts = {"os": system, "architecture": ARCHITECTURES.get(arch, arch), "variant": variant}
    return {name: part for name, part in parts.items() if part}


def created(assignment: Assignment, container: str, warnings: Iterable[str] = ()) -> Held:
    """Return the state of a task whose container has just been created."""
    task = assignment.task
    return Held(
        task_id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        fencing=task.fencing,
        runtime=RuntimeKind.DOCKER,
        runtime_id=container,
        warning="; ".join(warnings),
        grace_s=float(math.ceil(assignment.spec.stop_grace_period_s)),
        stop_signal=assignment.spec.stop_signal or "SIGTERM",
        hooks=hooks_text(assignment),
    )


def warned(held: Held, warnings: Iterable[str]) -> Held:
    """Return the same state with further warnings. Empty ones are dropped."""
    return evolve(held, warning="; ".join(filter(None, (held.warning, *warnings))))


def held_of(container: Mapping[str, Any]) -> Held | None:
    """Return the task state from `GET /containers/{id}/json`; None for a foreign container."""
    labels, state = container["Config"]["Labels"] or {}, container["State"]
    known = _labelled(labels, container["Id"])
    if known is None:
        return None
    status = _held_state(state)
    health = state.get("Health") or {}
    grace_s = container["Config"].get("StopTimeout")
    return evolve(
        known,
        pid=state.get("Pid", 0) if _shares_kernel(container) else 0,
        state=status,
        started_at_ms=_ms(state["StartedAt"]),
        exit=_exit_of(state) if status is HeldState.EXITED else None,
        health=_health_of(health),
        health_message=_health_message(health),
        address=_address_of(container.get("NetworkSettings") or {}),
        published=_published(container.get("NetworkSettings", {}).get("Ports") or {}),
        grace_s=10.0 if grace_s is None else float(grace_s),
        stop_after_s=_seconds_of(labels.get(f"{PREFIX}stop_after", "")),
        stop_signal=container["Config"].get("StopSignal") or "SIGTERM",
        has_unnamed_volumes=_has_unnamed_volumes(container),
        has_terminal=bool(container["Config"].get("Tty")),
        hooks=labels.get(HOOKS_LABEL, ""),
        log_files=(path,) if (path := container.get("LogPath")) else (),
    )


def _shares_kernel(container: Mapping[str, Any]) -> bool:
    """Return whether the container runs on the host's kernel, unlike those of gVisor and Kata."""
    runtime = container.get("HostConfig", {}).get("Runtime") or "runc"
    return any(name in runtime for name in ("runc", "crun", "oci", "nvidia"))


def _labelled(labels: Mapping[str, str], container: str) -> Held | None:
    """Return what a container's labels say about its task; None for a foreign container."""
    task_id, service_id = labels.get(f"{PREFIX}task"), labels.get(f"{PREFIX}service_id")
    if task_id is None or service_id is None:
        return None
    return Held(
        task_id=TaskId(task_id),
        service_id=ServiceId(service_id),
        slot=slot_of(labels),
        fencing=_fencing_of(labels.get(f"{PREFIX}fencing", "")),
        runtime=RuntimeKind.DOCKER,
        runtime_id=container,
        is_walled=WALLED_LABEL in labels,
    )


def _has_unnamed_volumes(container: Mapping[str, Any]) -> bool:
    """Return whether the container has unnamed volumes, either of its slot or named by the
    engine."""
    asked = container.get("HostConfig", {}).get("Mounts") or ()
    labels = ((mount.get("VolumeOptions") or {}).get("Labels") or {} for mount in asked)
    if any(VOLUME_LABEL in of_mount for of_mount in labels):
        return True
    mounted = container.get("Mounts") or ()
    return any(mount["Type"] == "volume" and NAMELESS.fullmatch(mount["Name"]) for mount in mounted)


def held_of_listed(container: Mapping[str, Any]) -> Held | None:
    """Return the task state from an entry of `GET /containers/json`. A later inspection replaces
    it."""
    known = _labelled(container["Labels"], container["Id"])
    if known is None:
        return None
    state, code = _held_state({"Status": container["State"]}), _EXITED.match(container["Status"])
    end = Exit(code=int(code[1]) if code else None) if state is HeldState.EXITED else None
    return evolve(known, state=state, exit=end)


def slot_of(labels: Mapping[str, str]) -> int:
    """Return the slot in these labels, or 0 if there is none."""
    slot = labels.get(f"{PREFIX}slot", "")
    return int(slot) if slot.isdigit() else 0


def _held_state(state: Mapping[str, Any]) -> HeldState:
    match state["Status"]:
        case "created":
            return HeldState.CREATED
        case "running" | "paused" | "restarting":
            return HeldState.RUNNING
        case _:
            return HeldState.EXITED


def _exit_of(state: Mapping[str, Any]) -> Exit:
    return Exit(
        code=state["ExitCode"],
        out_of_memory=bool(state.get("OOMKilled")),
        message=state.get("Error") or "",
    )


def _seconds_of(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None


def _fencing_of(text: str) -> Fencing:
    term, _, index = text.partition(".")
    if not (term.isdigit() and index.isdigit()):
        return Fencing()
    return Fencing(term=Term(int(term)), index=Index(int(index)))


def _health_of(health: Mapping[str, Any]) -> Health:
    try:
        return Health(health.get("Status") or "none")
    except ValueError:
        return Health.NONE


def _health_message(health: Mapping[str, Any]) -> str:
    failed = [entry for entry in health.get("Log") or () if entry["ExitCode"] != 0]
    return " ".join(failed[-1]["Output"].split())[:200] if failed else ""


def _published(ports: Mapping[str, Any]) -> tuple[str, ...]:
    return tuple(
        f"{binding['HostIp']}:{binding['HostPort']}->{target}"
        for target, bindings in sorted(ports.items())
        for binding in bindings or ()
    )


def _address_of(settings: Mapping[str, Any]) -> str:
    """Return where this host reaches the container: its address in the first network that has
    one. The entry's network comes last, since it takes no traffic from outside."""
    networks: Mapping[str, Mapping[str, Any]] = settings.get("Networks") or {}
    names = sorted(networks, key=lambda name: (name.partition(".")[0] == ENTRY, name))
    found = (networks[name].get("IPAddress") for name in names)
    return next((str(address) for address in found if address), "")


def _ms(text: str) -> int | None:
    """Return the engine's time in ms; None for its zero time."""
    if text.startswith("0001-"):
        return None
    # The engine writes up to nine digits after the second, and Python reads only six.
    trimmed = re.sub(r"(\.\d{6})\d*", r"\1", text.replace("Z", "+00:00"))
    return int(datetime.fromisoformat(trimmed).timestamp() * 1000)


def instant_ms(text: str) -> int | None:
    """Return the time at the start of a log line in ms; None if there is none."""
    try:
        return _ms(text)
    except ValueError:
        return None
