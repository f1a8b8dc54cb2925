"""Write our spec of a service as Docker's. What Docker has no field for is left out."""

import base64
import json
from collections.abc import Iterator
from typing import Any

from meshswarm.api.docker.bodies import Json, encoded, nanoseconds
from meshswarm.api.docker.specs import shape
from meshswarm.control.rollouts.turns import with_order
from meshswarm.model.file import FileKind
from meshswarm.model.network import Port
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import Mode, RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.view import View


def docker_spec(view: View, spec: ServiceSpec) -> Json:
    """Return Docker's `ServiceSpec`."""
    ports = [port_config(port) for port in spec.task.ports]
    return {
        "Name": spec.name,
        "Labels": labels_of(spec),
        "TaskTemplate": task_template(view, spec.task),
        "Mode": _mode(spec),
        "UpdateConfig": _update_config(with_order(view, spec, spec.update)),
        "RollbackConfig": _update_config(with_order(view, spec, spec.rollback)),
        "EndpointSpec": _given(Mode=spec.endpoint_mode.value, Ports=ports),
    }


def labels_of(spec: ServiceSpec) -> dict[str, str]:
    """Return the service's labels, with the one by which `docker stack` finds it."""
    return {**spec.labels, shape.STACK_LABEL: spec.stack} if spec.stack else dict(spec.labels)


def port_config(port: Port) -> Json:
    """Return Docker's `PortConfig`."""
    return _given(
        Protocol=port.protocol.value,
        TargetPort=port.target,
        PublishedPort=port.published,
        PublishMode="ingress" if port.is_ingress else "host",
    )


def task_template(view: View, task: TaskSpec) -> Json:
    """Return Docker's `TaskSpec`. Clients expect a `ContainerSpec` even for a plain process."""
    restart, logging = task.restart, task.options.get("logging", {})
    return _given(
        ContainerSpec=_container(view, task),
        Resources=_resources(task),
        RestartPolicy={
            "Condition": restart.condition.value,
            "Delay": nanoseconds(restart.delay_s),
            "MaxAttempts": restart.max_attempts,
            **_given(Window=nanoseconds(restart.window_s)),
        },
        Placement=_placement(task),
        Networks=_networks(task),
        LogDriver=_given(Name=logging.get("driver"), Options=logging.get("options")),
    ) | {"ForceUpdate": 0, "Runtime": "container"}


def _given(**fields: object) -> Json:
    """Return the fields that are not empty, as Go's `omitempty` does."""
    return {key: value for key, value in fields.items() if value}


def _mode(spec: ServiceSpec) -> Json:
    if spec.mode.is_global:
        return {"GlobalJob" if spec.mode.is_job else "Global": {}}
    if spec.mode is Mode.REPLICATED:
        return {"Replicated": {"Replicas": spec.replicas}}
    together = spec.max_concurrent or spec.replicas
    return {"ReplicatedJob": {"MaxConcurrent": together, "TotalCompletions": spec.replicas}}


def _update_config(policy: UpdatePolicy) -> Json:
    return {
        "Parallelism": policy.parallelism,
        **_given(Delay=nanoseconds(policy.delay_s), Monitor=nanoseconds(policy.monitor_s)),
        "FailureAction": policy.failure_action.value,
        "MaxFailureRatio": policy.max_failure_ratio,
        "Order": policy.order.value,
    }


def _resources(task: TaskSpec) -> Json:
    limits, reserved = task.limits, task.reservations
    generic: list[Json] = []
    for request in task.devices:
        if not request.capabilities and request.ids:
            generic += (
                {"NamedResourceSpec": {"Kind": request.kind, "Value": i}} for i in request.ids
            )
        elif not request.capabilities and request.count:
            generic.append({"DiscreteResourceSpec": {"Kind": request.kind, "Value": request.count}})
    return _given(
        Limits=_given(NanoCPUs=limits.nano_cpus, MemoryBytes=limits.memory_bytes, Pids=limits.pids),
        Reservations=_given(
            NanoCPUs=reserved.nano_cpus, MemoryBytes=reserved.memory_bytes, GenericResources=generic
        ),
    )


def _placement(task: TaskSpec) -> Json:
    system, architecture = (*(task.platform or "").split("/"), "")[:2]
    return _given(
        Constraints=[str(constraint) for constraint in task.constraints],
        Preferences=[{"Spread": {"SpreadDescriptor": key}} for key in task.placement.spread_over],
        MaxReplicas=task.placement.max_replicas_per_node,
        Platforms=task.platform and [_given(Architecture=architecture, OS=system)],
    )


def _networks(task: TaskSpec) -> list[Json]:
    if task.network_mode is not None:
        return [{"Target": shape.network_id(task.network_mode.value)}]
    return [
        _given(
            Target=shape.network_id(use.name),
            Aliases=list(use.aliases),
            DriverOpts=use.endpoint.get("driver_opts"),
        )
        for use in task.networks
    ]


def _container(view: View, task: TaskSpec) -> Json:
    options, image = task.options, task.image or ""
    hosts = (host.partition(":") for host in options.get("extra_hosts", ()))
    limits = sorted(options.get("ulimits", {}).items())
    variables = [f"{name}={text}" for name, text in sorted(task.environment.items())]
    return _given(
        Image=f"{image}@{task.image_digest}" if task.image_digest and "@" not in image else image,
        Labels=dict(task.labels),
        Command=[""] if task.entrypoint == () else list(task.entrypoint or ()),
        Args=list(task.command or ()),
        Env=[*variables, *task.unset_variables],
        Dir=task.working_dir,
        User=task.user,
        **{key: options.get(name) for key, name in shape.SAME_OPTIONS.items()},
        Privileges=_privileges(task),
        StopSignal=task.stop_signal,
        Mounts=[_mount(mount) for mount in task.mounts],
        Healthcheck=_healthcheck(task),
        Hosts=[f"{address} {name}" for name, _, address in hosts],
        DNSConfig=_given(**{key: options.get(name) for key, name in shape.DNS_OPTIONS.items()}),
        Secrets=_files(view, task, FileKind.SECRET),
        Configs=_files(view, task, FileKind.CONFIG),
        Ulimits=[
            {"Name": name, "Soft": limit["soft"], "Hard": limit["hard"]} for name, limit in limits
        ],
        Isolation=options.get("isolation") or "default",
    ) | {"StopGracePeriod": nanoseconds(task.stop_grace_period_s)}


def _privileges(task: TaskSpec) -> Json:
    given = dict(map(shape.security_option, task.options.get("security_opt", ())))
    parts = {key: given.get(f"label={key.lower()}") for key in ("User", "Role", "Type", "Level")}
    profile = given.get("seccomp", "")
    seccomp = {"Mode": "unconfined"} if profile == "unconfined" else {}
    if profile.startswith("{"):
        seccomp = {"Mode": "custom", "Profile": base64.b64encode(profile.encode()).decode()}
    return _given(
        SELinuxContext=_given(Disable="label=disable" in given, **parts),
        Seccomp=seccomp,
        AppArmor=given.get("apparmor") == "unconfined" and {"Mode": "disabled"},
        NoNewPrivileges=given.get("no-new-privileges") in ("", "true"),
    )


def _mount(mount: Mount) -> Json:
    is_bind = mount.kind is MountKind.BIND
    if mount.kind is MountKind.PROJECT:  # Docker's clients know no such type
        return _given(Type="volume", Target=mount.target, ReadOnly=True)
    flags = {key: mount.recursive == word for key, word in shape.RECURSIVE.items()}
    creates = is_bind and mount.create_host_path
    return _given(
        Type=mount.kind.value,
        Source=mount.source,
        Target=mount.target,
        ReadOnly=mount.read_only,
        BindOptions=_given(Propagation=mount.propagation, CreateMountpoint=creates, **flags),
        VolumeOptions=_given(
            NoCopy=mount.no_copy,
            Labels=dict(mount.labels),
            Subpath=mount.kind is MountKind.VOLUME and mount.subpath,
            DriverConfig=_given(Name=mount.driver, Options=dict(mount.driver_options)),
        ),
        ImageOptions=_given(Subpath=mount.kind is MountKind.IMAGE and mount.subpath),
        TmpfsOptions=_given(SizeBytes=mount.size_bytes, Mode=mount.mode),
    )


def _healthcheck(task: TaskSpec) -> Json:
    check = task.healthcheck
    if task.healthcheck_disabled or check is None:
        return {"Test": ["NONE"]} if task.healthcheck_disabled else {}
    times = {
        key: nanoseconds(getattr(check, f"{name}_s"))
        for key, name in shape.HEALTH_TIMES.items()
        if name not in check.inherited
    }
    retries = 0 if "retries" in check.inherited else check.retries
    return _given(Test=list(check.test), Retries=retries, **times)


def _files(view: View, task: TaskSpec, kind: FileKind) -> list[Json]:
    noun = shape.FILE_NOUNS[kind]
    usual = 0o444 if task.runtime is RuntimeKind.DOCKER else 0o400
    return [
        {
            "File": {
                "Name": use.target,
                "UID": str(use.uid or 0),
                "GID": str(use.gid or 0),
                "Mode": usual if use.mode is None else use.mode,
            },
            f"{noun}ID": shape.file_id(view, kind, use.source),
            f"{noun}Name": use.source,
        }
        for use in task.files
        if use.kind is kind
    ]


# --- the client's own wording ---------------------------------------------------------------------
# Where a client's spec differs from the translation of ours, the differences are kept, so that the
# client gets its own spec back. They are fields that we lack, defaults that the client left out,
# and the order and spelling of lists. Each holds only while our spec still has the value that it
# was noted for.


def wording_of(posted: Json, translated: Json) -> str:
    """Return the differences as JSON: `[[path, posted value, translated value], ...]`."""
    return encoded(list(_differences([], posted, translated)))


def reworded(translated: Json, wording: str) -> Json:
    """Return the translated spec, or some of its top fields, in the client's wording."""
    for path, posted, noted_for in json.loads(wording or "[]"):
        if path[0] in translated:
            translated = _replaced(translated, path, posted, noted_for)
    return translated


def _differences(path: list[str], posted: Any, translated: Any) -> Iterator[list[object]]:
    if isinstance(posted, dict) and isinstance(translated, dict):
        for key in sorted({*posted, *translated}):
            yield from _differences([*path, key], posted.get(key), translated.get(key))
    elif posted != translated:
        yield [path, posted, translated]


def _replaced(fields: Json, path: list[str], posted: object, noted_for: object) -> Json:
    """Return a copy with the posted value. The original may be part of a row of the state."""
    key, *rest = path
    value = fields.get(key)
    if rest and isinstance(value, dict):
        return fields | {key: _replaced(value, rest, posted, noted_for)}
    if rest or value != noted_for:
        return fields
    if posted is None:
        return {name: field for name, field in fields.items() if name != key}
    return fields | {key: posted}
