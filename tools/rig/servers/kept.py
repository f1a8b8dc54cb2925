"""Servers on which a cluster is installed already. Their disks are kept in the cache folder."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from attrs import evolve

from meshswarm.actions.hosts.build import this_build
from tests.support.released import released
from tools.rig import debian
from tools.rig.servers import disks, site
from tools.rig.servers.site import Site

RELEASES = {"a": 12, "b": 13, "c": 13}
"""The servers of a kept cluster, each with its release of Debian. All three are managers."""

LAST_RELEASE = "7d990b63"
"""The commit of release 0.6.0."""

LAPTOP_FOLDERS = (".config", ".local")
"""They have the context of the cluster, and the record of its hosts."""


def state(commit: str = "") -> Path:
    """Return the folder with the disks of a cluster that this commit has created.

    Without a commit, this source tree creates it, and the states of its earlier builds are deleted.
    """
    plain = {name: disks.with_docker(release) for name, release in RELEASES.items()}

    def build(folder: Path) -> None:
        with tempfile.TemporaryDirectory() as source, site.raised(**plain) as made:
            tree = released(Path(source), commit) if commit else None
            hosts = [f"root@{name}" for name in RELEASES]
            made.meshswarm("cluster", "create", *hosts, "--yes", tree=tree)
            for name, server in made.servers.items():
                server.run("systemctl stop meshswarm")  # or it would wait for its tasks to move
                server.shut_down()
                disks.copy(server.disk, folder / f"{name}.disk")
            for name in LAPTOP_FOLDERS:
                shutil.copytree(made.home / name, folder / name)

    name = f"cluster-{commit or 'tree'}"
    stamps = (debian.stamp_of(disk.file.parent) for disk in plain.values())
    folder = disks.cached(name, (commit or this_build().name, *stamps), build)
    for stamp in disks.CACHE.glob(f"{name}-*.stamp"):
        if stamp.with_suffix("") != folder:
            with suppress(FileNotFoundError):  # another test process is deleting it
                stamp.unlink()
                shutil.rmtree(stamp.with_suffix(""))
    return folder


@contextmanager
def cluster(commit: str = "") -> Iterator[Site]:
    """Yield the booted servers of that cluster. The laptop's commands use it."""
    folder = state(commit)
    chosen = {
        name: evolve(disks.with_docker(release), file=folder / f"{name}.disk")
        for name, release in RELEASES.items()
    }
    with site.raised(**chosen) as made:
        for name in LAPTOP_FOLDERS:
            shutil.copytree(folder / name, made.home / name)
        yield made
