"""Run PostgreSQL's programs from the user's image, in containers that are not tasks."""

import asyncio
import re
import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import cast

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.pools.live_volumes import PoolEngine
from meshswarm.formats.durable_file import replace_file, sync_folder
from meshswarm.formats.wording import plain_line
from meshswarm.model import oom_scores
from meshswarm.model.postgres import Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.service import RuntimeKind
from meshswarm.store.assignments import Assignment

VOLUME, SETTINGS = "/meshswarm/volume", "/meshswarm/settings"
"""Where such a container has the database's volume, and the folder with its settings."""

LASTING = f"{container_spec.PREFIX}lasting"
"""The label of a container that outlives the node's process. Its value identifies the setup."""

THREADS = 256
"""Each open `psql` may block one thread. Threads are created on demand."""

LOOK_S = 0.05

_ALONE = {
    "listen_addresses": "",
    "unix_socket_directories": "/dev/shm",
    "hba_file": f"{SETTINGS}/hba.conf",
    "ident_file": "/dev/null",
    "hot_standby": "off",
    "max_worker_processes": "0",
    "autovacuum": "off",
    "lc_messages": "C",
    "log_line_prefix": "",
}
"""The settings of a server that only replays WAL: it has no clients, and does no work by itself."""


def quoted(value: object) -> str:
    """Return a value as PostgreSQL's configuration files write it."""
    return "'{}'".format(str(value).replace("\\", "\\\\").replace("'", "''").replace("\n", "\\n"))


def write_settings(path: Path, settings: Mapping[str, object], head: str = "") -> bool:
    """Write a configuration file durably. Return whether it has changed. The call blocks."""
    data = "".join([head, *(f"{name} = {quoted(setting)}\n" for name, setting in settings.items())])
    if path.exists() and path.read_text(encoding="utf-8") == data:
        return False
    path.parent.mkdir(exist_ok=True)
    path.parent.chmod(0o755)
    replace_file(path, data.encode(), mode=0o644)
    sync_folder(path.parents[1])
    return True


def write_replaying(folder: Path, server: Server, settings: Mapping[str, object]) -> bool:
    """Write the settings of a server that only replays WAL, as `write_settings` does."""
    write_settings(folder / "hba.conf", {}, "local all all reject\n")
    return write_settings(folder / "replay.conf", {**server.settings, **_ALONE, **settings})


def replaying(server: Server) -> tuple[str, ...]:
    """Return the command of a server that has the settings of `write_replaying`."""
    return "postgres", "-D", f"{VOLUME}/{server.folder}", f"--config-file={SETTINGS}/replay.conf"


def complaint_in(output: str) -> str:
    """Return the line of a program's output that says best what went wrong."""
    lines = output.strip().splitlines() or ["it gave no reason"]
    bad = [line for line in lines if re.search(r"\b(FATAL|PANIC|ERROR|error):", line)]
    return plain_line((bad or lines)[-1])[:300]


class Containers:
    """This node's containers for PostgreSQL. Calls raise `RuntimeFailure` or `MeshswarmError`."""

    def __init__(self, agent: Agent) -> None:
        me = agent.identity
        self._agent, self._docker = agent, cast(DockerRuntime, agent.runtimes[RuntimeKind.DOCKER])
        self.engine = PoolEngine(agent.settings.docker_host, 16, me.cluster_id, me.node_id)
        self.calls = Calls("postgres", THREADS)
        self._labels = container_spec.helper_labels(me.cluster_id, me.node_id)
        self._open: set[str] = set()

    async def image_of(self, image: NeededImage) -> str:
        """Get the image if the engine lacks it, and return a reference to it."""
        spec = evolve(
            image, pull_policy="never" if image.pull_policy == "never" else "missing"
        ).spec
        return await self._docker.pinned.obtain(spec, lambda _: None)

    async def config(
        self, image: NeededImage, user: str, argv: Sequence[str], mounts: Mapping[str, Path]
    ) -> Json:
        """Return a config without network or privileges. All mounts but `VOLUME` are read-only."""
        return {
            "Image": await self.image_of(image),
            "Entrypoint": list(argv),
            "User": user,
            "Labels": dict(self._labels),
            "Healthcheck": {"Test": ["NONE"]},
            "StopSignal": "SIGINT",
            "HostConfig": {
                "Binds": [
                    f"{x}:{at}:{'z' if at == VOLUME else 'ro,z'}" for at, x in mounts.items()
                ],
                "NetworkMode": "none",
                "OomScoreAdj": oom_scores.TASK,
                "CapDrop": ["ALL"],
                "SecurityOpt": ["no-new-privileges"],
                "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m", "max-file": "2"}},
            },
        }

    async def start(self, name: str, config: Json, place: Assignment | None = None) -> None:
        """Start a container in the network of `place`, replacing any container of this name."""
        engine, do, traffic = self.engine, self.calls.finish, self._agent.traffic
        await self.remove(name)
        if place is None or traffic is None:
            await do(engine.create, name, config, None)
        else:
            async with self._docker.networks.promised(await traffic.attach(place)) as (named, _):
                container_spec.join_networks(named, config, (await do(engine.traits)).api_version)
                await do(engine.create, name, config, None)
            await traffic.settle(place)
        await do(engine.start, name)

    async def running(self, name: str) -> Json | None:
        """Return the description of the container if it runs."""
        found = await self.calls.run(self.engine.inspect, name)
        return found if found and found["State"]["Running"] else None

    async def signal(self, name: str, signal: str) -> None:
        """Send a signal to the container's program."""
        await self.calls.finish(self.engine.signal, name, signal)

    async def remove(self, name: str) -> None:
        """Kill and remove the container, if it exists."""
        await self.calls.finish(self.engine.remove, name, True)
        if await self.calls.run(self.engine.inspect, name) is not None:
            raise Unavailable(f"the engine is still removing {name}")

    async def output(self, name: str) -> str:
        """Return the last lines that the container has printed."""

        def read() -> bytes:
            frames = self.engine.logs(name, has_terminal=False, follow=False, tail=12, since_ms=0)
            with closing(frames):
                return b"".join(data.partition(b" ")[2] for _, data in frames)

        return (await self.calls.run(read)).decode(errors="replace")

    @asynccontextmanager
    async def passing(self, config: Json, place: Assignment | None = None) -> AsyncIterator[str]:
        """Yield the name of a container that runs during the block."""
        self._open.add(name := f"meshswarm-postgres-{secrets.token_hex(6)}")
        try:
            await self.start(name, config, place)
            yield name
        finally:
            self._open.discard(name)
            await self.remove(name)

    async def ended(self, name: str) -> str:
        """Wait for the container's end, and return its last lines. Raises unless it succeeds."""
        pause_s = LOOK_S
        while await self.running(name):
            await asyncio.sleep(pause_s)
            pause_s = min(1.0, 1.1 * pause_s)
        found, output = await self.calls.run(self.engine.inspect, name), await self.output(name)
        if found is None or found["State"]["ExitCode"] != 0:
            raise Conflict(complaint_in(output))
        return output

    async def sweep(self, *, lasting: bool = False) -> None:
        """Remove the containers that an earlier process has left; the `lasting` ones if asked."""
        ours = {"label": [f"{key}={value}" for key, value in self._labels.items()]}
        for found in await self.calls.run(self.engine.containers, ours):
            is_used = found["Names"][0].lstrip("/") in self._open or LASTING in found["Labels"]
            if lasting or not is_used:
                await self.remove(found["Id"])
