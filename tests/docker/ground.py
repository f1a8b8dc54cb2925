"""A real engine as ground for tests of the Docker runtime."""

import asyncio
import os
from collections.abc import Callable
from uuid import uuid4

import docker
import pytest

from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.ids import ClusterId
from meshswarm.model.file import FileKind
from meshswarm.model.service import RuntimeKind, TaskSpec
from tests.agent.assignments import NODE, assignment
from tests.agent.ground import T1, Ground
from tests.support.docker_engine import IMAGE
from tests.support.patience import PATIENCE_S

SERVICE = f"web{os.getpid()}"
"""Of containers that tests start: other tests may use the same engine."""

HOST = "unix:///var/run/docker.sock"


class DockerGround(Ground):
    """A cluster of its own in the engine, so that tests never see each other."""

    def __init__(self, host: str = "") -> None:
        self.cluster = ClusterId(f"test-{uuid4().hex[:8]}")
        self.host = host
        self.node = NODE
        self.client = docker.from_env(use_context=False)

    def runtime(self) -> DockerRuntime:
        return DockerRuntime(
            cluster_id=self.cluster,
            node_id=self.node,
            host=self.host,
            parallel=4,
            log_bytes=1 << 20,
            files=self.files_root,
        )

    def spec(self, shell: str, **changes: object) -> TaskSpec:
        return self.made(command=("/bin/sh", "-c", shell), **changes)

    def made(self, **changes: object) -> TaskSpec:
        return TaskSpec(**{"runtime": RuntimeKind.DOCKER, "image": IMAGE} | changes)  # type: ignore[arg-type]  # tests name real fields

    def target(self, name: str) -> str:
        return f"/run/files/{name}"

    def seen_at(self, kind: FileKind, name: str) -> str:
        return self.target(name)

    def volumes(self) -> list[str]:
        """The names of the volumes that this cluster has created in the engine."""
        mine = {"label": f"io.meshswarm.cluster={self.cluster}"}
        return sorted(str(each.name) for each in self.client.volumes.list(filters=mine))

    async def until(self, is_so: Callable[[], object]) -> None:
        """Wait for something that the engine tells nobody."""
        async with asyncio.timeout(PATIENCE_S):
            while not is_so():  # noqa: ASYNC110 -- the engine's side of it tells nobody
                await asyncio.sleep(0.05)

    def close(self) -> None:
        self.forget_files()
        mine: dict[str, str | list[str] | bool] = {"label": f"io.meshswarm.cluster={self.cluster}"}
        for container in self.client.containers.list(all=True, filters=mine):
            container.remove(force=True, v=True)
        for name in self.volumes():
            self.client.volumes.get(name).remove()
        for volume in self.client.volumes.list(filters={"label": f"test={self.cluster}"}):
            volume.remove()
        self.client.close()


async def refusal(ground: DockerGround, runs: TaskSpec) -> RuntimeFailure:
    """Why the engine would not prepare or start it."""
    async with ground.running() as runtime:
        with pytest.raises(RuntimeFailure) as failure:
            await started(runtime, runs)
        return failure.value


async def started(runtime: Runtime, runs: TaskSpec) -> str:
    """The id of a started container."""
    await runtime.prepare(assignment(runs=runs, service=SERVICE))
    return (await runtime.start(T1)).runtime_id
