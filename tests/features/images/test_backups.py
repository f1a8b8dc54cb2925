"""A backup takes blobs from a node, and gives them back."""

import shutil

import pytest

from meshswarm.errors import Corrupt
from meshswarm.features.images.agent import image_transfer
from meshswarm.store.lookups.images import irreplaceable
from tests.actions.stacks.test_folders import LARGE, running


async def test_blobs_that_all_nodes_lost_come_back_from_a_backup(tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine")
    monkeypatch.setattr(image_transfer, "PAUSES_S", ())
    (backup := tmp_path / "backup").mkdir()
    async with running(tmp_path) as cluster:
        cluster.write("data/rows")
        await cluster.deploy()
        (image,) = irreplaceable(cluster.view)
        a, b, c = (cluster.services[f"id-{name}"] for name in "abc")
        blob = image.manifest.config
        c.blob_folder.mkdir()
        (decayed := c.blob_folder / blob.digest[7:]).write_bytes(bytes(blob.size))
        async with c.held([image.digest, "sha256:0"]) as held:
            assert ([decayed], {"sha256:0": "the cluster has no image sha256:0"}) == held
            assert {blob.digest} == c._cache.busy
            shutil.copy(decayed, backup)
        assert not c._cache.busy

        for node in (a, b, c):
            shutil.rmtree(node.blob_folder)
        async with c.held([image.digest]) as (paths, missing):
            assert not paths
            assert "is on no node that answers" in missing[image.digest]

        (damaged := backup / ("0" * 64)).write_bytes(b"other bytes")
        with pytest.raises(Corrupt, match="damaged: 1 of 2"):
            await a.adopt(backup)
        assert [damaged] == list(backup.iterdir())
        assert LARGE in [data for _, data in (await cluster.members()).values()]
