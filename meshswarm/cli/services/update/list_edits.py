"""Edit the lists of a service: mounts, files, networks, devices and preferences.

Values are written as for Docker's `service update`. Pure.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import typer
from attrs import evolve

from meshswarm.actions.services.verbs import Edit
from meshswarm.cli.services.update.spec_edits import parsed
from meshswarm.cli.terminal.key_value_options import fields, split_count
from meshswarm.compose.attributes.parse_text import size
from meshswarm.compose.convert import files, mounts, placements
from meshswarm.compose.diagnostics import Unfit
from meshswarm.formats.wording import first_few
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.network import NetworkUse
from meshswarm.model.resources import DeviceRequest
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.volume import Mount, MountKind

_MOST_IN_HINT = 10


# --- mounts -------------------------------------------------------------------------------------

_MOUNT_KEYS: Mapping[str, MountKind | None] = {
    "type": None,
    "source": None,
    "target": None,
    "readonly": None,
    "bind-propagation": MountKind.BIND,
    "bind-create-src": MountKind.BIND,
    "volume-driver": MountKind.VOLUME,
    "volume-opt": MountKind.VOLUME,
    "volume-label": MountKind.VOLUME,
    "volume-nocopy": MountKind.VOLUME,
    "tmpfs-size": MountKind.TMPFS,
    "tmpfs-mode": MountKind.TMPFS,
}
"""The keys of a mount, each with the only kind of mount that has it, or None for all kinds."""


def mount(texts: Sequence[str]) -> Edit:
    """Add mounts. A mount replaces another one with the same target."""
    added = [parsed(_mount, text, "--mount-add") for text in texts]
    _refuse_twice((mount.target for mount in added), "--mount-add")

    def edit(spec: ServiceSpec) -> ServiceSpec:
        if spec.task.runtime is not RuntimeKind.DOCKER:
            raise _unfit("a process sees the host's files as they are", "--mount-add")
        targets = {request.target for request in added}
        kept = [mount for mount in spec.task.mounts if mount.target not in targets]
        return evolve(spec, task=evolve(spec.task, mounts=(*kept, *added)))

    return edit


def unmount(targets: Sequence[str]) -> Edit:
    """Remove the mounts at these targets."""
    removed = [parsed(mounts.target, text, "--mount-rm") for text in targets]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        present = {mount.target: mount for mount in spec.task.mounts}
        _refuse_strangers(removed, present, "mount at", "--mount-rm")
        left = tuple(mount for target, mount in present.items() if target not in removed)
        return evolve(spec, task=evolve(spec.task, mounts=left))

    return edit


def _mount(text: str) -> Mount:
    given = fields(text, _MOUNT_KEYS, several=("volume-opt", "volume-label"))
    word = given.get("type", "volume")
    if word not in mounts.KINDS:
        raise Unfit(f"type={word:.40} is not one of {', '.join(mounts.KINDS)}")
    kind, source = mounts.KINDS[word], given.get("source")
    for key in given.values:
        if _MOUNT_KEYS[key] not in (None, kind):
            raise Unfit(f"{key} is not for type={word}")
    if kind is MountKind.BIND and not source.startswith("/"):
        raise Unfit("type=bind needs source=/PATH, an absolute path of the host")
    if kind is MountKind.VOLUME and "/" in source:
        raise Unfit(
            f"source={source:.80} is not a volume name; for a path of the host, use type=bind"
        )
    if kind is MountKind.IMAGE and not source:
        raise Unfit("type=image needs source=IMAGE")
    if kind is MountKind.TMPFS and source:
        raise Unfit("a tmpfs has no source")
    propagation = given.get("bind-propagation")
    return Mount(
        kind=kind,
        target=mounts.target(given.needed("target")),
        source=source or None,
        read_only=given.flag("readonly"),
        propagation=mounts.propagation(propagation) if propagation else None,
        create_host_path=kind is not MountKind.BIND or given.flag("bind-create-src"),
        driver=given.get("volume-driver") or None,
        driver_options=given.pairs("volume-opt"),
        labels=given.pairs("volume-label"),
        no_copy=given.flag("volume-nocopy"),
        size_bytes=size(given.get("tmpfs-size", "0")),
        mode=given.octal("tmpfs-mode", 0o7777),
    )


# --- configs and secrets ------------------------------------------------------------------------


def use(kind: FileKind, texts: Sequence[str]) -> Edit:
    """Add configs or secrets to the tasks, with their newest content."""
    option = f"--{kind.value}-add"

    def edit(spec: ServiceSpec) -> ServiceSpec:
        present = list(spec.task.files)
        for text in texts:
            one = parsed(lambda text: _use(kind, text, spec.task.runtime), text, option)
            by_kind = spec.task.runtime is RuntimeKind.PROCESS
            for other in present:
                if other.target == one.target and (other.kind is kind or not by_kind):
                    raise _unfit(
                        f"{other.kind.value} {other.source} is at {other.target} already; take it "
                        f"off with --{other.kind.value}-rm {other.source}, or give a target",
                        option,
                    )
            present.append(one)
        return evolve(spec, task=evolve(spec.task, files=tuple(present)))

    return edit


def disuse(kind: FileKind, names: Sequence[str]) -> Edit:
    """Remove these configs or secrets."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        had = [use.source for use in spec.task.files if use.kind is kind]
        _refuse_strangers(names, had, kind.value, f"--{kind.value}-rm")
        left = (use for use in spec.task.files if use.kind is not kind or use.source not in names)
        return evolve(spec, task=evolve(spec.task, files=tuple(left)))

    return edit


def _use(kind: FileKind, text: str, runtime: RuntimeKind) -> FileUse:
    given = fields(
        text if "=" in text else f"source={text}", ("source", "target", "uid", "gid", "mode")
    )
    source = files.full_name(given.needed("source"))
    return FileUse(
        kind=kind,
        source=source,
        target=files.target_of(kind, given.get("target") or source, runtime),
        uid=given.whole("uid", files.MAX_ID),
        gid=given.whole("gid", files.MAX_ID),
        mode=given.octal("mode", 0o777),
    )


# --- networks -----------------------------------------------------------------------------------


def join(texts: Sequence[str]) -> Edit:
    """Connect the containers to further networks.

    `network_specs.as_known` completes their settings.
    """
    added = [parsed(_network, text, "--network-add") for text in texts]
    _refuse_twice((use.name for use in added), "--network-add")

    def edit(spec: ServiceSpec) -> ServiceSpec:
        task = spec.task
        is_alone = task.network_mode is None and task.network_service is None
        if task.runtime is not RuntimeKind.DOCKER or not is_alone:
            raise _unfit("the tasks of this service have no network of their own", "--network-add")
        names = {request.name for request in added}
        kept = [use for use in spec.task.networks if use.name not in names]
        return evolve(spec, task=evolve(spec.task, networks=(*kept, *added)))

    return edit


def leave(names: Sequence[str]) -> Edit:
    """Disconnect the containers from these networks."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        present = spec.task.networks
        _refuse_strangers(names, [config.name for config in present], "network", "--network-rm")
        left = tuple(config for config in present if config.name not in names)
        return evolve(spec, task=evolve(spec.task, networks=left))

    return edit


def _network(text: str) -> NetworkUse:
    given = fields(
        text if "=" in text else f"name={text}", ("name", "alias", "external"), several=("alias",)
    )
    return NetworkUse(
        name=given.needed("name"),
        aliases=tuple(given.values.get("alias", ())),
        external=given.flag("external"),
    )


# --- devices and preferences --------------------------------------------------------------------


def reserve(texts: Sequence[str]) -> Edit:
    """Reserve devices for each task: `gpu=1`.

    The number replaces the previous one for that kind.
    """
    added = [_device(text, "--generic-resource-add") for text in texts]
    _refuse_twice((request.kind for request in added), "--generic-resource-add")

    def edit(spec: ServiceSpec) -> ServiceSpec:
        kinds = {request.kind for request in added}
        kept = [request for request in spec.task.devices if request.kind not in kinds]
        return evolve(spec, task=evolve(spec.task, devices=(*kept, *added)))

    return edit


def release(kinds: Sequence[str]) -> Edit:
    """Stop reserving devices of these kinds."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        present = spec.task.devices
        names = [config.kind for config in present]
        _refuse_strangers(kinds, names, "device of kind", "--generic-resource-rm")
        left = tuple(config for config in present if config.kind not in kinds)
        return evolve(spec, task=evolve(spec.task, devices=left))

    return edit


def _device(text: str, option: str) -> DeviceRequest:
    most = placements.MAX_DEVICES
    kind, number = split_count(text, "KIND=NUMBER", option, least=1, most=most)
    return DeviceRequest(kind=kind, count=number)


def prefer(texts: Sequence[str]) -> Edit:
    """Spread tasks over further labels, after the present ones."""
    added = [parsed(_preference, text, "--placement-pref-add") for text in texts]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        over = tuple(dict.fromkeys((*spec.task.placement.spread_over, *added)))
        return _placed(spec, over)

    return edit


def max_skew(most: int) -> Edit:
    """Change the largest difference in tasks between two values of the first preferred label."""

    def edit(spec: ServiceSpec) -> ServiceSpec:
        if most and (spec.mode.is_global or not spec.task.placement.spread_over):
            raise _unfit(
                "only for services that are not global and have a placement preference, as with "
                "--placement-pref-add spread=node.labels.zone",
                "--max-skew",
            )
        return evolve(
            spec, task=evolve(spec.task, placement=evolve(spec.task.placement, max_skew=most))
        )

    return edit


def no_longer_prefer(texts: Sequence[str]) -> Edit:
    """Stop spreading tasks over these labels."""
    removed = [parsed(_preference, text, "--placement-pref-rm") for text in texts]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        present = spec.task.placement.spread_over
        _refuse_strangers(removed, present, "preference for", "--placement-pref-rm")
        return _placed(spec, tuple(config for config in present if config not in removed))

    return edit


def _placed(spec: ServiceSpec, over: tuple[str, ...]) -> ServiceSpec:
    placement = evolve(spec.task.placement, spread_over=over)
    return evolve(spec, task=evolve(spec.task, placement=placement))


def _preference(text: str) -> str:
    word, equals, key = text.partition("=")
    if word != "spread" or not equals:
        raise Unfit(f"`{text:.80}` is not spread=node.labels.NAME")
    return placements.spread_key(key)


# --- errors -------------------------------------------------------------------------------------


def _refuse_twice(keys: Iterable[str], option: str) -> None:
    seen: set[str] = set()
    for key in keys:
        if key in seen:
            raise _unfit(f"{key} is given twice", option)
        seen.add(key)


def _refuse_strangers(
    wanted: Iterable[str], present: Collection[str], what: str, option: str
) -> None:
    for key in wanted:
        if key not in present:
            has = first_few(sorted(set(present)), _MOST_IN_HINT) or "none"
            raise _unfit(f"the service has no {what} {key}; it has {has}", option)


def _unfit(message: str, option: str) -> typer.BadParameter:
    return typer.BadParameter(message, param_hint=option)
