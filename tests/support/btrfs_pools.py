"""Pools of release 0.6 and pools of images, which share the engine of this machine."""

import asyncio
import secrets
import subprocess
from contextlib import contextmanager
from pathlib import Path

import docker

from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.features.standby.agent.mirrored.mirror_pool import MirrorPool
from meshswarm.features.standby.agent.old_pool.btrfs_pool import BtrfsPool
from meshswarm.mesh.keys import generate
from meshswarm.model.node import NodeRole
from tests.support.docker_engine import IMAGE

MIB = 1 << 20
GROUP = "set"


def sh(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class Host:
    """Makes pools below one folder. `name` is the one volume of their set."""

    def __init__(self, folder, cluster_id="c"):
        self.folder, self.name = folder, f"pool-{secrets.token_hex(4)}"
        self.cluster_id = cluster_id
        self.api = docker.from_env(use_context=False)
        self.pools = []

    def pool(self, node="a", **settings):
        settings = {
            "volume_pool_dir": str(self.folder),
            "volume_pool_max_bytes": 300 * MIB,
        } | settings
        made = BtrfsPool(
            AgentSettings(**settings), self.identity(node), labels_of, has_space, ignore
        )
        self.pools.append(made)
        return made

    def identity(self, node):
        return AgentIdentity(
            node_id=node, name=node, role=NodeRole.WORKER, cluster_id=self.cluster_id, incarnation=1
        )

    def old_pool(self, node="a", size=300 * MIB, **settings):
        """Return a pool in a file, as release 0.6 has created it."""
        pool = self.pool(node, **settings)
        pool.root.mkdir(parents=True)
        sh("fallocate", f"--length={size}", file := str(pool.root.with_name("pool.img")))
        sh("mkfs.btrfs", "--quiet", "--nodiscard", file)
        return pool

    def mirrors(self, node="a", **settings):
        settings, keys = AgentSettings(volume_pool_dir=str(self.folder), **settings), generate()
        made = MirrorPool(
            settings, self.identity(node), self.folder, keys, labels_of, has_space, ignore
        )
        self.pools.append(made)
        return made

    async def primary(self, **settings):
        pool = self.old_pool(**settings)
        await pool.begin(GROUP, 1, None)
        await pool.attach(GROUP, self.name, adopts=True, must_exist=False)
        return pool

    def data(self, pool):
        return pool.root / "sets" / GROUP / "live/volumes" / self.name

    def volume(self):
        return self.api.volumes.get(self.name).attrs

    def start(self, command, at="/data"):
        mounts = [f"{self.name}:{at}"]
        return self.api.containers.run(
            IMAGE, ["sh", "-c", command], volumes=mounts, network_mode="none", detach=True
        )

    def shell(self, command, at="/data", *, remove=False):
        """Read the output after the exit, because a followed log can lose its last lines."""
        container = self.start(command, at)
        code, output = container.wait()["StatusCode"], container.logs()
        if remove:
            container.remove()
        assert 0 == code, output
        return output

    def unmount(self):
        lines = Path("/proc/self/mounts").read_text().splitlines()
        for place in reversed([line.split()[1] for line in lines]):
            if place.startswith(f"{self.folder}/"):
                sh("umount", "--lazy", place)

    def close(self):
        for container in self.api.containers.list(all=True, filters={"volume": self.name}):
            container.remove(force=True)
        for mirrors in (pool for pool in self.pools if isinstance(pool, MirrorPool)):
            mirrors._engine.take_away(self.name)
            asyncio.run(mirrors._client.stop())
        for volume in self.api.volumes.list(filters={"name": self.name}):
            volume.remove()
        for pool in self.pools:
            pool._engine.close()
        self.api.close()
        self.unmount()
        sh("rm", "-rf", str(self.folder))


def labels_of(volume):
    return {"team": "shop"}


def ignore():
    pass


async def has_space(what, size_bytes):
    assert size_bytes >= 0, what


@contextmanager
def device(folder):
    sh("truncate", "--size=400M", str(folder / "disk"))
    loop = sh("losetup", "--find", "--show", str(folder / "disk"))
    try:
        yield loop
    finally:
        sh("losetup", "--detach", loop)
