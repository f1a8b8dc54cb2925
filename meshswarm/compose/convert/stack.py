"""Convert the checked file to the model.

Names are completed, files of variables are read, and settings are checked against each other.
Errors are reported and the conversion continues, so that all errors are found at once. The result
is used only if there are none.
"""

from collections.abc import Mapping

from attrs import evolve, frozen

from meshswarm.compose.attributes import container
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import EnvironmentFile
from meshswarm.compose.convert import (
    build_specs,
    dependencies,
    job_triggers,
    networks,
    placeholders,
    placements,
    ports,
    seccomp,
)
from meshswarm.compose.convert import shared_namespaces as sharing
from meshswarm.compose.convert.autoscale import with_autoscale
from meshswarm.compose.convert.dependencies import with_made_paths
from meshswarm.compose.convert.files import Content, Definitions, definitions, reload_of, uses_of
from meshswarm.compose.convert.health import probes_of, silence_of
from meshswarm.compose.convert.host_labels import with_host_labels
from meshswarm.compose.convert.http import with_route
from meshswarm.compose.convert.image_updates import with_image_updates
from meshswarm.compose.convert.mounts import driver_options
from meshswarm.compose.convert.networks import with_names
from meshswarm.compose.convert.placements import devices_of, placement_of
from meshswarm.compose.convert.standby_keys import standby_of
from meshswarm.compose.convert.update_order import with_usual_order
from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.source import dotenv
from meshswarm.compose.source.assembly import Read
from meshswarm.model.file import FileKind
from meshswarm.model.job import JobSpec
from meshswarm.model.network import EndpointMode, NetworkMode
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import (
    HealthCheck,
    Mode,
    RestartCondition,
    RestartPolicy,
    RuntimeKind,
    ServiceSpec,
    TaskSpec,
)
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import LostNode, Mount, MountKind

_INHERITED = ("interval", "timeout", "retries", "start_period", "start_interval")
"""The attributes that a health check takes from the image's own if they are not set."""

_NO_TEST = ("NONE", ("CMD-SHELL", "NONE"))
"""The tests that disable the image's health check. No shell has a command of that name."""

MAX_NAME = 200
"""The longest full name of a service, `STACK_SERVICE`. Some file names contain it."""


@frozen(kw_only=True)
class _Stack:
    """The definitions that all services of one file share."""

    name: str
    volumes: Mapping[str, Section]
    services: frozenset[str]
    jobs: frozenset[str]
    files: tuple[Definitions, ...]
    networks: Mapping[str, Section]
    owners: Mapping[str, dependencies.Wait]
    """For each service that shares a namespace of another service, that other service."""
    read: Read


def stack_spec(root: Section, *, name: str, read: Read) -> tuple[StackSpec, tuple[Content, ...]]:
    """Return the stack that the file describes, and the content of its own configs and secrets."""
    sections: dict[str, Section] = root.get("services", {})
    stack = _Stack(
        name=name,
        volumes=root.get("volumes", {}),
        services=frozenset(root.get("services", {})),
        jobs=frozenset(root.get("jobs", {})),
        files=tuple(definitions(kind, root, name, read) for kind in FileKind),
        networks=root.get("networks", {}),
        owners=sharing.owners(sections),
        read=read,
    )
    build_specs.check_secrets(root)
    for network in stack.networks.values():
        networks.check(network)
    for volume in stack.volumes.values():
        _check_volume(volume)
    if not root.places.keys() & {"services", "jobs"}:
        root.cursor.fault("has no `services`")
    specs = {key: _service(stack, key, section) for key, section in sorted(sections.items())}
    specs = with_made_paths(specs, sections)
    specs = sharing.with_owners(with_names(specs, sections), sections, stack.owners)
    jobs: dict[str, Section] = root.get("jobs", {})
    contents = tuple(content for defined in stack.files for content in defined.contents)
    spec = StackSpec(
        name=name,
        services=tuple(dependencies.in_order(specs, {**jobs, **sections}, stack.owners).values()),
        jobs=_jobs(stack, jobs),
        configs=tuple(each.name for each in contents if each.kind is FileKind.CONFIG),
        secrets=tuple(each.name for each in contents if each.kind is FileKind.SECRET),
    )
    return spec, contents


def _jobs(stack: _Stack, sections: Mapping[str, Section]) -> tuple[JobSpec, ...]:
    """Return the jobs, after checking that no service has their names and none waits for itself."""
    sharing.refuse_in_jobs(sections)
    specs: dict[str, JobSpec] = {}
    for key, section in sorted(sections.items()):
        if key in stack.services:
            section.cursor.fault(f"`{key:.80}` is also the name of a service; choose another name")
        specs[key] = job_triggers.job_spec(section, _service(stack, key, section, is_job=True))
    dependencies.refuse_circles(
        {key: [w for w in s.get("depends_on", ()) if w.key in specs] for key, s in sections.items()}
    )
    for section in sections.values():
        for wait in section.get("depends_on", ()):
            if wait.key in specs and not specs[wait.key].is_manual:
                wait.place.fault(f"`{wait.key:.80}` says `manual: false`, so nothing can run it")
    return tuple(specs.values())


def _service(stack: _Stack, key: str, section: Section, *, is_job: bool = False) -> ServiceSpec:
    """Return the spec of a service, or of each run of a job."""
    name = f"{stack.name}_{key}"
    if len(name) > MAX_NAME:
        section.cursor.cannot_run(
            f"`{name:.100}` is longer than {MAX_NAME} characters; "
            "shorten the name of the service, or that of the stack with -p NAME"
        )
    nothing = Section(cursor=section.cursor, values={}, places={})
    own: Section | None = section.get("x-meshswarm")
    holder = own if is_job else section
    deploy: Section = (holder.get("deploy") if holder else None) or nothing
    mode: Mode = deploy.get("mode", Mode.REPLICATED_JOB if is_job else Mode.REPLICATED)
    waited = (stack.services | stack.jobs, ()) if is_job else (stack.services, stack.jobs)
    _check_mode(mode, deploy, own)
    volumes: Section | None = own.get("volumes") if own else None
    missing, missing_percent = (own and own.get("max_unavailable")) or (None, None)
    spec = ServiceSpec(
        name=name,
        stack=stack.name,
        mode=mode,
        replicas=1 if mode.is_global else _replicas(section, deploy),
        max_concurrent=own.get("max_concurrent", 0) if own else 0,
        active_deadline_s=own.get("active_deadline") if own else None,
        labels=deploy.get("labels", {}),
        priority=own.get("priority", 0) if own else 0,
        max_unavailable=missing,
        max_unavailable_percent=missing_percent,
        on_lost_node=volumes.get("on_lost_node", LostNode.WAIT) if volumes else LostNode.WAIT,
        standby=standby_of(volumes),
        endpoint_mode=deploy.get("endpoint_mode", EndpointMode.VIP),
        update=_update_policy(section, deploy, "update_config"),
        rollback=_update_policy(section, deploy, "rollback_config"),
        depends_on=dependencies.depends_on(
            dependencies.waits_of(section, None if is_job else stack.owners.get(key)),
            stack.name,
            *waited,
        ),
        task=_task(stack, section, deploy),
    )
    spec = with_image_updates(with_host_labels(with_autoscale(spec, own), own), own)
    _check_init_steps(section, spec)
    secrets = next(files.names for files in stack.files if files.kind is FileKind.SECRET)
    return with_usual_order(placeholders.with_labels(with_route(spec, own, secrets)), deploy)


def _check_init_steps(section: Section, spec: ServiceSpec) -> None:
    """Report `pre_start` steps that should run once for several tasks.

    The other tasks would not wait for them.
    """
    steps = spec.task.options.get("pre_start", ())
    most = spec.autoscale.max if spec.autoscale else spec.replicas
    if (most <= 1 and not spec.mode.is_global) or all(s.get("per_replica") for s in steps):
        return
    tasks = "a task on every node" if spec.mode.is_global else f"{most} replicas"
    section.at("pre_start").cannot_run(
        f"cannot run once for {tasks} yet: write `per_replica: true` to run it before each of them,"
        " or make it a service of its own, and let this one wait for it: `depends_on` with"
        " `condition: service_completed_successfully`"
    )


def _replicas(section: Section, deploy: Section) -> int:
    """Return the number of replicas from `deploy.replicas` or `scale`, which must not differ."""
    replicas: int | None = deploy.get("replicas")
    scale: int | None = section.get("scale")
    if replicas is not None and scale is not None and replicas != scale:
        section.at("scale").fault(f"differs from `deploy.replicas`, which is {replicas}")
    return next((count for count in (replicas, scale) if count is not None), 1)


def _check_mode(mode: Mode, deploy: Section, own: Section | None) -> None:
    """Report settings that make no sense with the mode."""
    if mode.is_global and "replicas" in deploy.places:
        what = "job" if mode.is_job else "service"
        deploy.at("replicas").cannot_run(
            f"a global {what} has no replicas: it has one on every node"
        )
    if mode.is_job:
        for key in ("update_config", "rollback_config"):
            if key in deploy.places:
                deploy.at(key).cannot_run("a job is not rolled out: every change runs it again")
        restart: Section | None = deploy.get("restart_policy")
        if restart and restart.get("condition") is RestartCondition.ANY:
            restart.at("condition").warn("means on-failure here, since a job runs to its end")
    if own and mode is not Mode.REPLICATED_JOB and "max_concurrent" in own.places:
        own.at("max_concurrent").fault("is for `deploy.mode: replicated-job`")
    if own and not mode.is_job and "active_deadline" in own.places:
        own.at("active_deadline").fault("is for `deploy.mode: replicated-job` or global-job")


def _task(stack: _Stack, section: Section, deploy: Section) -> TaskSpec:
    own: Section | None = section.get("x-meshswarm")
    runtime: RuntimeKind = (own and own.get("runtime")) or RuntimeKind.DOCKER
    limits, reservations = placements.of_task(section, deploy)
    placement: Section | None = deploy.get("placement")
    healthcheck: Section | None = section.get("healthcheck")
    files = uses_of(section, stack.files, runtime)
    defaults = TaskSpec()
    grace_s = section.get("stop_grace_period", defaults.stop_grace_period_s)
    order = _update_policy(section, deploy, "update_config").order
    lost_after_s, stop_after_s = silence_of(own, grace_s, order)
    if stop_after_s is not None and "pre_stop" in section.places:
        section.at("pre_stop").fault("with `x-meshswarm.stop_after` a task must end without delay")
    environment = _environment(stack, section)
    task = TaskSpec(
        runtime=runtime,
        image=section.get("image"),
        entrypoint=section.get("entrypoint"),
        command=section.get("command"),
        environment=environment,
        unset_variables=tuple(
            name for name in section.get("environment", {}) if name not in environment
        ),
        working_dir=section.get("working_dir"),
        user=section.get("user"),
        labels=_labels(stack, section),
        mounts=tuple(_mount(stack, *mount) for mount in section.get("volumes", ())),
        healthcheck=_healthcheck(healthcheck) if healthcheck else None,
        healthcheck_disabled=_is_disabled(healthcheck) if healthcheck else False,
        stop_signal=section.get("stop_signal"),
        stop_grace_period_s=grace_s,
        limits=limits,
        reservations=reservations,
        restart=_restart(section, deploy.get("restart_policy")),
        constraints=placement.get("constraints", ()) if placement else (),
        platform=section.get("platform"),
        placement=placement_of(deploy, own, stack.name, stack.services),
        devices=devices_of(deploy),
        files=files,
        reload=reload_of(own, files),
        probes=probes_of(own),
        lost_after_s=lost_after_s,
        stop_after_s=stop_after_s,
        options=seccomp.with_profiles(section, container.options_of(section), stack.read),
        exposed=section.get("expose", ()),
        pull_policy=build_specs.pull_policy(section),
    )
    task = ports.with_ports(section, task)
    match runtime:
        case RuntimeKind.DOCKER:
            return _for_docker(stack, section, task)
        case RuntimeKind.PROCESS:
            return _for_process(section, task)


# --- requirements of the runtimes -----------------------------------------------------------------


def _for_docker(stack: _Stack, section: Section, task: TaskSpec) -> TaskSpec:
    if "image" not in section.places:
        if "build" in section.places:
            image = build_specs.image_of(section, stack.name)
            task = evolve(task, image=image, pull_policy=build_specs.POLICY)
        elif "provider" not in (section.cursor.entries() or {}):  # which has its own refusal
            build_specs.report_missing(section)
    if "image" in section.values and task.image and task.image.split() != [task.image]:
        section.at("image").cannot_run("is empty, or holds a blank")
    mode: NetworkMode | sharing.NamespaceOwner | None = section.get("network_mode")
    return evolve(
        task,
        networks=networks.networks_of(section, stack.networks, stack.name),
        network_mode=None if isinstance(mode, sharing.NamespaceOwner) else mode,
    )


def _for_process(section: Section, task: TaskSpec) -> TaskSpec:
    for key, place in section.places.items():
        attribute = place.session.table.get(place.pattern)
        if attribute is not None and attribute.not_in_process:
            place.fault(f"not in the process runtime: {attribute.not_in_process}")
        if key in ("image", "build"):
            place.warn("the process runtime uses no image")
    words = (*(task.entrypoint or ()), *(task.command or ()))
    if not words and not section.is_wrong("entrypoint") and not section.is_wrong("command"):
        section.cursor.cannot_run("needs a `command`: there is no image with one")
    return evolve(task, image=None)


# --- parts of a service ---------------------------------------------------------------------------


def _labels(stack: _Stack, section: Section) -> dict[str, str]:
    """Return the labels from files in their order, then those under `labels`."""
    found: dict[str, str] = {}
    for file in section.get("label_file", ()):
        found |= _from_file(stack, file, before=found)
    own: dict[str, str] = section.get("labels", {})
    return found | own


def _environment(stack: _Stack, section: Section) -> dict[str, str]:
    """Return the variables from files in their order, then those under `environment`.

    A variable without a value gets it from the process or `.env`.
    """
    found: dict[str, str] = {}
    for file in section.get("env_file", ()):
        found |= _from_file(stack, file, before=found)
    for name, value in section.get("environment", {}).items():
        if value is None:
            value = section.at("environment").variable(name)
        if value is None:
            # As in Compose, a name without a value unsets the variable, even if a file sets it.
            found.pop(name, None)
        else:
            found[name] = value
    return found


def _from_file(
    stack: _Stack, file: EnvironmentFile, *, before: Mapping[str, str]
) -> dict[str, str]:
    cursor, session = file.cursor, file.cursor.session
    shown = file.path.removeprefix(session.directory.rstrip("/") + "/")
    try:
        data = stack.read(file.path)
        session.variables.budget.spend(len(data or b""))
    except (OSError, Unfit) as error:
        cursor.fault(f"`{shown}` cannot be read: {error}")
        return {}
    if data is None:
        if file.required:
            cursor.fault(f"there is no file `{shown}`; make it, or write `required: false`")
        return {}
    if dotenv.has_encrypted(data):
        cursor.fault(
            f"`{shown}` is encrypted, and its values would be readable here; give the service a "
            f"secret with `file: {shown}`, or one with `environment: NAME` for a variable of `.env`"
        )
        return {}
    if file.is_raw:
        return dotenv.parse_raw(data, session.report, file=shown, outer=session.variables)
    return dotenv.parse(data, session.report, file=shown, outer=session.variables, before=before)


def _mount(stack: _Stack, mount: Mount, place: Cursor) -> Mount:
    """Return the mount with the settings of its volume in the stack."""
    if mount.kind is not MountKind.VOLUME or mount.source is None:
        placeholders.check(place, mount.source)
        return mount
    volume = stack.volumes.get(mount.source)
    if volume is None:
        path = f"; for a path of the host write ./{mount.source}" if "/" in mount.source else ""
        place.fault(f"there is no `{mount.source:.80}` under the file's own `volumes`{path}")
        return mount
    is_external = volume.get("external", False)
    placeholders.check(volume.at("name"), volume.get("name"))
    found = evolve(
        mount,
        source=volume.get("name", mount.source if is_external else f"{stack.name}_{mount.source}"),
        driver=volume.get("driver"),
        driver_options=driver_options(volume),
        labels=volume.get("labels", {}),
        external=is_external,
    )
    if found.selinux is not None and not found.can_be_labelled:
        place.warn(
            f"`{found.selinux}` has no effect on a volume with a driver, options or labels: "
            "engines label it only if it is `external`"
        )
    return found


def _check_volume(volume: Section) -> None:
    for key in ("driver", "driver_opts", "labels"):
        if volume.get("external") and key in volume.places:
            volume.at(key).fault("an external volume is not made here; remove this key")


def _restart(service: Section, section: Section | None) -> RestartPolicy:
    """Return when an ended task is replaced. `deploy.restart_policy` wins over `restart`.

    Without both, a task that ends by itself with exit code 0 has completed, and every other end is
    a failure.
    """
    unsaid = RestartCondition.ON_FAILURE if section is None else RestartCondition.ANY
    condition, attempts = service.get("restart", (unsaid, 0))
    defaults = RestartPolicy(condition=condition, max_attempts=attempts)
    if section is None:
        return defaults
    delay_s = section.get("delay", defaults.delay_s)
    return RestartPolicy(
        condition=section.get("condition", defaults.condition),
        delay_s=delay_s,
        max_delay_s=max(delay_s, defaults.max_delay_s),
        max_attempts=section.get("max_attempts", defaults.max_attempts),
        window_s=section.get("window", defaults.window_s),
    )


def _update_policy(section: Section, deploy: Section, key: str) -> UpdatePolicy:
    """Return the policy under `key`.

    As in Docker, a `monitor` or deadline of 0 means the default.
    """
    own: Section | None = section.get("x-meshswarm")
    theirs: Section | None = deploy.get(key)
    ours: Section | None = own.get(key) if own else None
    policy = defaults = UpdatePolicy()
    if theirs is not None:
        policy = UpdatePolicy(
            parallelism=theirs.get("parallelism", defaults.parallelism),
            delay_s=theirs.get("delay", defaults.delay_s),
            order=theirs.get("order", defaults.order),
            failure_action=theirs.get("failure_action", defaults.failure_action),
            monitor_s=theirs.get("monitor") or defaults.monitor_s,
            max_failure_ratio=theirs.get("max_failure_ratio", defaults.max_failure_ratio),
        )
    policy = evolve(policy, trusts_health=not (theirs and theirs.get("monitor")))
    if ours is None:
        return policy
    return evolve(
        policy,
        trusts_health=policy.trusts_health and ours.get("min_healthy") is None,
        min_healthy_s=ours.get("min_healthy"),
        healthy_deadline_s=ours.get("healthy_deadline") or defaults.healthy_deadline_s,
        progress_deadline_s=ours.get("progress_deadline") or defaults.progress_deadline_s,
        step=ours.get("step", defaults.step),
    )


def _is_disabled(section: Section) -> bool:
    test = section.get("test", ())
    return bool(section.get("disable", False)) or test in _NO_TEST or test[:1] == ("NONE",)


def _healthcheck(section: Section) -> HealthCheck | None:
    """Return the health check, or None if it is disabled or empty.

    Missing settings are those of the image.
    """
    if _is_disabled(section):
        return None
    test: tuple[str, ...] | str = section.get("test", ())
    if isinstance(test, str):
        test = ("CMD-SHELL", test)
    place = section.at("test")
    match test:
        case ():
            if not section.values.keys() - {"disable", "test"}:
                return None
        case ("CMD-SHELL", ""):
            place.warn("is empty, so the check always passes; `disable: true` turns it off")
        case ("CMD-SHELL", line, _, *_) if "$" not in line:
            place.warn(
                f"the shell runs only `{line:.60}` and ignores the further words, as under Docker; "
                "write them all in one string, or begin the list with CMD"
            )
        case ("CMD" | "CMD-SHELL", _, *_):
            pass
        case ("CMD" | "CMD-SHELL",):
            place.cannot_run("a list begins with CMD and has a command, or is [CMD-SHELL, LINE]")
        case _:
            place.fault("a list begins with CMD and has a command, or is [CMD-SHELL, LINE]")
    defaults = HealthCheck(test=test)
    return HealthCheck(
        test=test,
        interval_s=section.get("interval") or defaults.interval_s,
        timeout_s=section.get("timeout") or defaults.timeout_s,
        retries=section.get("retries") or defaults.retries,
        start_period_s=section.get("start_period", defaults.start_period_s),
        start_interval_s=section.get("start_interval") or defaults.start_interval_s,
        inherited=tuple(key for key in _INHERITED if not section.get(key)),
    )
