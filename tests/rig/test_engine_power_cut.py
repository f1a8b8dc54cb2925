"""An image is on the disk by the time its node reports it, even if no container has used it.

A standby has such images. The engine's disk is a file here, and a copy of that file has what a
power cut would leave.
"""

import asyncio
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from meshswarm.cli.contexts.connection import connect
from meshswarm.formats import codec
from meshswarm.mesh.peers import Lane
from meshswarm.model.registry import PREFETCH, NeededImage, Prefetch, PrefetchReport
from tests.support.dev import Dev, eventually
from tests.support.images import put, tar_of
from tests.support.registry import HOST, Registry
from tools.rig.fleet import CLIENTS, Fleet
from tools.rig.rig import raised

pytestmark = pytest.mark.engines


@pytest.fixture(scope="module")
def hosts() -> Iterator[Fleet]:
    with raised("a", CLIENTS) as rig, rig.entered(CLIENTS), ExitStack() as stack:
        made = Fleet(rig, (), {})
        root = made.engines["a"].folder / "data"
        root.mkdir(parents=True)
        subprocess.run(["mount", "--bind", rig.freezable_disk("a", 128 << 20), root], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", root], check=True)
        made.boot("a")
        eventually(lambda: " ready " in Dev(made.folder).try_("node", "ls").stdout)
        yield made


def after_a_power_cut(hosts: Fleet, name: str, folder: Path) -> list[str]:
    """Return the contents that the engine's files of this name would have after a power cut."""
    disk, place = folder / "disk", folder / "files"
    shutil.copy(hosts.folder / "a.disk", disk)
    subprocess.run(["mount", "--mkdir", "-o", "loop", disk, place], check=True)
    try:
        return [path.read_text() for path in place.rglob(name)]
    finally:
        subprocess.run(["umount", place], check=True)


def test_a_pushed_image_survives_a_power_cut(hosts: Fleet, tmp_path: Path) -> None:
    put(hosts.engines["a"].url, "pushed:1", [tar_of({"pushed": b"whole"})])
    Dev(hosts.folder).run("image", "push", "pushed:1", "--from", "a")
    assert ["whole"] == after_a_power_cut(hosts, "pushed", tmp_path)


def test_an_image_that_is_pulled_in_advance_survives_a_power_cut(
    hosts: Fleet, tmp_path: Path
) -> None:
    async def prefetch() -> PrefetchReport:
        async with connect(hosts.context) as client:
            (node_id,) = (await client.read()).nodes
            asked = Prefetch(node_id=node_id, stack="t", needed=NeededImage(image=f"{HOST}/app:1"))
            stream = client.links[0].stream(Lane.BULK, PREFETCH, codec.unstructure(asked))
            async with stream as chunks:
                return [codec.structure(chunk.body, PrefetchReport) async for chunk in chunks][-1]

    registry = Registry(hosts.rig, is_public=True)
    registry.start("a")
    try:
        registry.publish("whole")
        report = asyncio.run(prefetch())
        assert (True, "") == (report.is_done, report.failure)
    finally:
        registry.stop()
    assert ["whole"] == after_a_power_cut(hosts, "version", tmp_path)
