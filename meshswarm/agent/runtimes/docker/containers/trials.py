"""Check whether this node could start a service: create its container, and remove it unstarted.

The container gets its image, its checks and its configuration from the code of a real start, and
the engine judges the result. Only what the cluster provides at the start is left out: volumes that
move, files, networks, ports, granted devices, and the namespaces of other tasks.
"""

import asyncio
import platform
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from attrs import evolve

from meshswarm.agent.filled_placeholders import filled
from meshswarm.agent.runtimes.docker.containers.spec import PREFIX
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Json
from meshswarm.agent.runtimes.docker.engine.errors import NoSource, about_source
from meshswarm.agent.runtimes.docker.images.shared_pulls import PinnedImages, max_age_s, with_image
from meshswarm.agent.runtimes.docker.volumes.task_volumes import Volumes
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Unavailable
from meshswarm.ids import ClusterId, NodeId, ServiceId, TaskId
from meshswarm.model.host_data import is_path
from meshswarm.model.network import NetworkMode
from meshswarm.model.node import ARCHITECTURES
from meshswarm.model.registry import images_needed
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.assignments import Assignment

EMULATORS = Path("/proc/sys/fs/binfmt_misc")

_ALSO_NATIVE = {"amd64": "386", "arm64": "arm"}


class Trials:
    """This node's trials, one at a time. `check` and `config_of` are those of a real start."""

    def __init__(
        self,
        engine: Engine,
        change: Callable[..., Awaitable[Any]],
        images: PinnedImages,
        volumes: Volumes,
        check: Callable[[TaskSpec], Awaitable[None]],
        config_of: Callable[[Assignment, Mapping[str, str]], Awaitable[Json]],
        node: tuple[ClusterId, NodeId, str],
    ) -> None:
        self._engine, self._change, self._images, self._volumes = engine, change, images, volumes
        self._check, self._config_of = check, config_of
        cluster_id, self._node_id, self._node_name = node
        self._name = f"meshswarm-trial-{cluster_id}-{self._node_id}"
        self._labels = {f"{PREFIX}cluster": cluster_id, f"{PREFIX}trial_on": self._node_id}
        self._lock = asyncio.Lock()

    async def obstacle(self, specs: Mapping[str, TaskSpec], moving: Collection[str]) -> str:
        """Return the first of these services that could not start, and why; "" if all could.

        The volumes in `moving` will come with the services.

        :raises Unavailable: if the engine does not answer, which says nothing about the services.
        """
        for service, spec in sorted(x for x in specs.items() if images_needed(x[1])):
            try:
                await self._try(self._task_of(service, spec), moving)
            except RuntimeFailure as failure:
                if failure.reason is Reason.RUNTIME_UNAVAILABLE:
                    raise Unavailable(failure.message) from failure
                return f"{service}: {failure.message}"
        return ""

    async def sweep(self) -> None:
        """Remove the container of a trial that was interrupted."""
        async with self._lock:
            await self._change(self._engine.remove, self._name)

    def _task_of(self, service: str, spec: TaskSpec) -> Assignment:
        """Return a task of the service, without the mounts that differ from task to task."""
        task = Task(
            id=TaskId(self._name),
            service_id=ServiceId(""),
            service_name=service,
            slot=1,
            revision=1,
        )
        mounts = tuple(mount for mount in spec.mounts if ".Task." not in (mount.source or ""))
        # Trials are frequent, and registries limit their requests.
        policy = spec.pull_policy if max_age_s(spec.pull_policy) is None else "missing"
        made = Assignment(task=task, spec=evolve(spec, mounts=mounts, pull_policy=policy))
        return filled(made, self._node_id, self._node_name)

    async def _try(self, assignment: Assignment, moving: Collection[str]) -> None:
        spec = assignment.spec
        await self._check(spec)
        await self._volumes.check_sources(assignment, moving)
        own, *_ = [await self._images.obtain(x.spec, lambda _: None) for x in images_needed(spec)]
        found = await self._change(self._engine.image, own)
        await asyncio.to_thread(_check_architecture, str(spec.image), found or {})
        alone = with_image(evolve(assignment, spec=_alone(spec)), own)
        config = await self._config_of(alone, self._labels)
        async with self._lock:
            await self._change(self._engine.remove, self._name)
            try:
                await self._change(self._engine.create, self._name, config, spec.platform)
            except RuntimeFailure as failure:
                raise self._in_words(failure, spec) from failure
            await self._change(self._engine.remove, self._name)

    def _in_words(self, failure: RuntimeFailure, spec: TaskSpec) -> RuntimeFailure:
        failure = about_source(failure, self._node_name)
        if isinstance(failure, NoSource) and (path := failure.path) in _device_paths(spec):
            message = f"there is no device {path} on node {self._node_name}: attach it there"
            return RuntimeFailure(Reason.START_FAILED, message)
        return failure


def _alone(spec: TaskSpec) -> TaskSpec:
    """Return the spec of a container that needs nothing from the cluster, and creates no volume.

    The engine looks for a device only at the start, but for the source of a bind mount at once.
    """
    kept = (MountKind.BIND, MountKind.IMAGE, MountKind.TMPFS)
    mounts = [
        x if x.kind in kept else Mount(kind=MountKind.TMPFS, target=x.target) for x in spec.mounts
    ]
    mounts += [
        Mount(kind=MountKind.BIND, source=path, target=f"/.device{at}", create_host_path=False)
        for at, path in enumerate(_device_paths(spec))
    ]
    return evolve(
        spec,
        mounts=tuple(mounts),
        options={name: value for name, value in spec.options.items() if name != "mac_address"},
        files=(),
        ports=(),
        devices=(),
        networks=(),
        network_mode=spec.network_mode or NetworkMode.NONE,
        network_service=None,
        pid_service=None,
        ipc_service=None,
    )


def _device_paths(spec: TaskSpec) -> list[str]:
    """Return the devices that the host must have. A privileged container needs none."""
    devices = () if spec.options.get("privileged") else spec.options.get("devices", ())
    return [device["source"] for device in devices if is_path(device["source"])]


def _check_architecture(name: str, image: Json) -> None:
    """Raise if the host cannot execute the image's programs. The engine only warns of that."""
    own = ARCHITECTURES.get(platform.machine(), platform.machine())
    needed = ARCHITECTURES.get(arch := image.get("Architecture") or own, arch)
    if needed not in (own, _ALSO_NATIVE.get(own)) and not any(EMULATORS.glob("qemu-*")):
        message = f"image {name} is for {needed}, and this node is {own}: build it for both"
        raise RuntimeFailure(Reason.START_FAILED, message)
