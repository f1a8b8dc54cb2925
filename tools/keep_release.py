"""Let a real cluster write the data that `tests/cluster/released/` keeps of a release.

The data must come from the release's own code, and it names the folder of that code. So, as root:

    mkdir /tmp/meshswarm; git archive COMMIT | tar -x -C /tmp/meshswarm
    cp tools/keep_release.py /tmp/meshswarm/tools; cd /tmp/meshswarm
    python3 tools/run.py check                    # creates .venv
    .venv/bin/python -m tools.keep_release FOLDER

It writes four files into FOLDER:

- `VERSION.tar.xz` is the data directory of the manager n1, with its kept logs, its curves, and its
  notes of replaced data.
- `VERSION.backup` is the file of `cluster backup`.
- `VERSION-volumes.tar.xz` has the `pools` of n1 and n2, the `repository`, and in `files` copies by
  `cp -a` of what was written into the volumes.
- `VERSION.json` has what the release has computed from that data, and the times of the writes.

Add the formats of a new release to `live` before its data is kept.
"""

import asyncio
import hashlib
import io
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import attrs

from meshswarm.actions.backups.rebuilding import saved_state
from meshswarm.features.backup.file import BackupReader
from meshswarm.features.backup.keys import BackupSecret
from meshswarm.features.vitals.leader import read_points
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.backup_messages import Repository
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.versions import RELEASE
from meshswarm.store.view_encoding import encode_view, view_of_slices, view_slices
from tests.support import http_entry
from tests.support.dev import Dev, eventually
from tests.support.docker_engine import IMAGE
from tests.support.released_data import PASSPHRASE, applied, recovered
from tests.support.restic_keys import create_cheap_repository
from tests.support.shop_hosts import PATIENT, view
from tests.support.volume_files import fill
from tools import with_engine
from tools.rig import postgres
from tools.rig.fleet import Fleet, fleet
from tools.rig.image import Image, Layer

VERSION = "{}.{}".format(*RELEASE)

SETTINGS = PATIENT | {
    "MESHSWARM_RAFT_SNAPSHOT_ENTRIES": "100",
    "MESHSWARM_AGENT_VOLUME_POOL_MAX_BYTES": str(256 << 20),
}

ON_N1 = {"placement": {"constraints": ["node.hostname == n1"]}}

SERVE = "echo release $$RELEASE; echo grüße >&2; echo hello > /tmp/index.html; exec httpd -fh /tmp"

DATA_FILES = ("raft", "owner", "roster", "agent/keys", "agent/state.cbor", "agent/standby")
FEATURE_FOLDERS = ("agent/kept-logs", "agent/curves", "agent/replaced")


def services(release: int, media: Path) -> dict[str, object]:
    """Return the services of the stack `shop`."""
    small = {"image": IMAGE, "stop_signal": "SIGKILL"}
    return {
        "db": {
            "image": postgres.IMAGE,
            "ports": [f"{postgres.PORT}:{postgres.PORT}"],
            "volumes": [f"rows:{postgres.DATA}"],
            "x-meshswarm": {"volumes": {"standby": "postgres"}},
        },
        "files": {
            **small,
            "command": ["sleep", "100000"],
            "volumes": ["data:/data", "/unnamed"],
            "x-meshswarm": {"volumes": {"standby": True}},
        },
        "note": {"image": "note:1", "command": ["none"], "deploy": {"replicas": 0}},
        "web": {
            **small,
            "command": ["sh", "-c", SERVE],
            "environment": {"RELEASE": str(release)},
            "volumes": ["uploads:/uploads", f"{media}:/media", "./site:/site:ro"],
            "deploy": ON_N1,
            "x-meshswarm": {"http": {"host": "shop.test", "port": 80}},
        },
    }


class Cluster:
    """Two managers, and the steps that leave each kind of data on them."""

    def __init__(self, hosts: Fleet) -> None:
        self.hosts, self.cli, self.folder = hosts, Dev(hosts.folder), hosts.folder
        self.address = hosts.rig.address("n1")
        self.media, self.files = self.folder / "media", self.folder / "files"
        self.written_ms: dict[int, int] = {}
        """For the number of a row, a time at which it was the last one."""
        self.media.mkdir()
        self.files.mkdir()
        (self.folder / "site").mkdir()
        (self.folder / "site" / ".env").write_text("PASSWORD=of the project\n")

    def run(self, *words: object) -> str:
        """Run a command, which must succeed."""
        print("meshswarm", *words, file=sys.stderr)
        return self.cli.run(*map(str, words), timeout_s=300)

    def deploy(self, release: int) -> None:
        """Deploy the stack. A new release replaces only the task of `web`."""
        volumes = {"rows": {}, "uploads": {}, "data": {"labels": {"team": "shop"}}}
        stack = {"services": services(release, self.media), "volumes": volumes}
        self.cli.deploy(json.dumps(stack), name="shop")

    def mounted(self, service: str, target: str) -> Path:
        """Return the path at which this process reaches a mount of the service's container."""
        (one,) = self.hosts.running(service)
        for groups in Path("/proc").glob("[0-9]*/cgroup"):  # the engine has pids of its own
            with suppress(OSError):  # the process has ended
                if one.id in groups.read_text():
                    return groups.with_name("root") / target.lstrip("/")
        raise LookupError(f"{service} has no process")

    def write_files(self, folder: Path, name: str) -> None:
        """Give a volume new files of every kind, and keep a copy under this name."""
        subprocess.run(["find", f"{folder}/", "-mindepth", "1", "-delete"], check=True)
        fill(folder)
        (folder / "holes").unlink()  # restic 0.14 restores no holes
        os.truncate(folder / "big", 20_000)
        subprocess.run(["cp", "-a", f"{folder}/.", self.files / name], check=True)

    def write_rows(self, last: int) -> None:
        """Insert the rows up to this number, and let that second end."""
        first = max(self.written_ms, default=0) + 1
        insert = f"insert into writes select generate_series({first}, {last})"
        eventually(lambda: postgres.query(self.address, insert) is not None)
        self.written_ms[last] = now_ms()
        time.sleep(1)

    def await_copies(self) -> None:
        """Wait until both standbys have all that was written so far."""
        began_ms = now_ms()

        def has_all(copy: Any) -> bool:
            return bool(copy["state"] == "whole" and (copy["lag_ms"] or 0) < now_ms() - began_ms)

        def copies() -> Iterable[Any]:
            return (x for row in self.cli.rows("volume", "ls") for x in row["standbys"] or ())

        time.sleep(2)
        eventually(lambda: [True, True] == [has_all(copy) for copy in copies()])

    def move(self, volume: str, node: str) -> None:
        """Make this node the volume's primary."""
        self.await_copies()
        state = view(self.hosts)
        (row,) = (group for group in state.volume_sets.values() if volume in group.names)
        if state.nodes[row.primary].name != node:
            self.run("volume", "move", volume, "--to", node)

    def prepare(self) -> None:
        """Give the cluster its images, a secret, a client, the entry and the stack."""
        engines, tiny = self.hosts.engines, Layer()
        postgres.put_image(*engines.values())
        http_entry.put_traefik(self.folder, *(engine.url for engine in engines.values()))
        tiny.file("/note", "a pushed image")
        engines["n1"].load(Image(layer=tiny.close(), variables={}).saved("note:1"))
        eventually(lambda: self.cli.try_("node", "ls", "-o", "json").stdout.count('"ready"') == 2)
        (secret := self.folder / "token").write_text("new")
        self.run("secret", "create", "token", secret)
        self.run("client", "add", "anna", "--role=deploy", "--stack=shop")
        self.run("image", "push", "note:1", "--from", "n1")
        self.run("entry", "enable", f"--image={http_entry.TRAEFIK}", "--authority=none")
        self.deploy(1)
        self.move("shop_data", "n1")
        self.move("shop_rows", "n2")
        self.run("cluster", "defaults", "--standby")

    def live(self) -> None:
        """Write files and rows, between snapshots, backups, a move and restores."""
        self.write_files(self.mounted("shop_files", "/data"), "kept")
        self.run("volume", "snapshot", "create", "shop_data")
        self.write_files(self.mounted("shop_files", "/data"), "aside")
        (snapshot,) = self.run("volume", "snapshot", "ls", "shop_data", "-o", "name").split()
        self.run("volume", "snapshot", "restore", "shop_data", snapshot, "--yes")
        self.write_files(self.mounted("shop_files", "/data"), "shop_data")
        self.write_files(self.mounted("shop_web", "/uploads"), "shop_uploads")
        self.write_files(self.mounted("shop_files", "/unnamed"), "unnamed")
        self.write_files(self.media, "media")

        self.write_rows(100)
        create_cheap_repository(self.folder / "repository", PASSPHRASE)
        self.run("backup", "enable", self.folder / "repository", "--schedule=off", "--drill=off")
        eventually(lambda: any(backup.ended_at_ms for backup in view(self.hosts).backups.values()))
        self.write_rows(200)
        self.write_rows(300)
        self.move("shop_rows", "n1")  # so the WAL has a second timeline
        self.write_rows(400)
        self.write_rows(500)
        self.run("backup", "run")
        self.write_rows(600)
        self.run("volume", "snapshot", "create", "shop_rows")  # archives WAL after the last backup
        self.write_rows(700)

        self.run("backup", "restore", "shop_uploads", "--yes")
        self.deploy(2)
        while not any(self.folder.glob("n1.data/raft/snapshot-*")):
            self.run("config", "create", f"c{now_ms()}", "/dev/null")
        with http_entry.load(partial(http_entry.get, (self.address, 80), "shop.test")):
            eventually(lambda: bool(view(self.hosts).observations) and self.has_curve())
        self.await_copies()

    def has_curve(self) -> bool:
        """Return whether the curve of `web` shows requests."""
        points = read_points(self.folder / "n1.data/agent/curves", "service/shop_web", now_ms())
        return any(point.requests for point in points)

    def end(self) -> None:
        """Stop the nodes in order, and then cut the power under the databases."""
        for name in ("n2", "n1"):
            self.hosts.stop_node(name)
        for name in ("n2", "n1"):
            self.hosts.crash(name)
        eventually(lambda: bytes(self.folder) not in subprocess.check_output(["losetup", "--all"]))


def pack(archive: Path, folder: Path, names: Iterable[str]) -> None:
    """Pack these entries of the folder. The large dictionary finds what two databases share."""
    options = ("--xattrs", "--numeric-owner", "--sparse", "--sort=name", "-Ixz --lzma2=dict=128M")
    subprocess.run(["tar", "-cf", archive, *options, "-C", folder, *names], check=True)


def digest_of(data: bytes) -> str:
    """Return the digest by which the tests compare states."""
    return hashlib.blake2b(data, digest_size=16).hexdigest()


async def facts_of(data: Path, repository: Path) -> dict[str, object]:
    """Return what this code reads from a data directory and a repository."""
    saved = await saved_state(Repository(url=str(repository), password=PASSPHRASE.encode()), None)
    reader = BackupReader(io.BytesIO(saved.file), BackupSecret.passphrase(PASSPHRASE.encode()))
    earlier = view_of_slices(reader.slices())
    key = keys.load(data / "node.key").public
    manager = Peer(name="n1", role=PeerRole.MANAGER, public_key=key, address="127.0.0.1:1")
    restored = recovered(data, manager)
    await restored.journal.close()
    state, ended_ms = applied(restored), now_ms()
    subjects = ("node/n1", "node/n2", "service/shop_web", "service/shop_db")
    curves = {
        subject: read_points(data / "agent/curves", subject, ended_ms) for subject in subjects
    }
    return {
        "state": [state.index, digest_of(encode_view(state))],
        "saved_state": [earlier.index, digest_of(b"".join(view_slices(earlier)))],
        "ended_ms": ended_ms,
        "curves": {
            key: [attrs.asdict(point) for point in points] for key, points in curves.items()
        },
    }


def keep(cluster: Cluster, out: Path) -> None:
    """End the cluster, and write its files."""
    folder, backup = cluster.folder, out / f"{VERSION}.backup"
    cluster.run("cluster", "backup", backup, "--force")
    verified = cluster.cli.rows("cluster", "backup", "--verify", str(backup))
    cluster.end()

    data = folder / "n1.data"
    shutil.copy(folder / "n1.key", data / "node.key")
    pack(out / f"{VERSION}.tar.xz", data, (*DATA_FILES, *FEATURE_FOLDERS, "node.key"))
    (folder / "pools").mkdir()
    for pool in list(folder.glob("n?.volumes/*")):
        pool.rename(folder / "pools" / pool.name)
    pack(out / f"{VERSION}-volumes.tar.xz", folder, ("files", "repository", "pools"))
    facts = asyncio.run(facts_of(data, folder / "repository")) | {
        "backup": [verified["index"], verified["fingerprint"]],
        "written_ms": cluster.written_ms,
    }
    (out / f"{VERSION}.json").write_text(json.dumps(facts, indent=1) + "\n")


def main(out: Path) -> None:
    """Raise the cluster, let it live, and keep its data."""
    with_engine.install_traefik()
    if obstacle := postgres.install():
        sys.exit(obstacle)
    os.environ["MESHSWARM_BACKUP_PASSPHRASE"] = PASSPHRASE
    with (
        tempfile.TemporaryDirectory(prefix="meshswarm-", dir="/dev/shm") as memory,
        fleet(
            "n1", "n2", environment=SETTINGS | {"MESHSWARM_AGENT_FILES_DIR": memory}, has_pools=True
        ) as hosts,
    ):
        cluster = Cluster(hosts)
        cluster.prepare()
        cluster.live()
        keep(cluster, out)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
