"""Archives from and for engines, and the files between them."""

import asyncio
import io
import tarfile
from contextlib import closing
from unittest.mock import AsyncMock

import pytest

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Conflict, Corrupt
from meshswarm.features.images.agent.blob_cache import BlobCache, BlobFile, BlobFiles, surplus
from meshswarm.features.images.agent.engine_store import partial_archive
from meshswarm.features.images.agent.image_transfer import Transfer
from meshswarm.features.images.agent.saved_archive import SavedImage
from meshswarm.model.image import Image, Location
from meshswarm.model.task import Reason
from tests.support.images import blob_of, config_of, manifest_of, saved, tar_of

LAYERS = [tar_of({name: b"x"}) for name in "abbc"]
MANIFEST = manifest_of(*LAYERS)


def read(archive):
    with closing(SavedImage()) as image:
        image.take(io.BytesIO(archive))
        return image.manifest("app:1", [layer.digest for layer in MANIFEST.layers])


@pytest.mark.parametrize("style", ["legacy", "oci", "gzip"])
def test_all_engines_give_the_same_manifest(style):
    assert read(saved("app:1", LAYERS, style)) == MANIFEST


def test_incomplete_archives_are_refused():
    with pytest.raises(Conflict, match="dropped 1 of 4 layers"):
        read(saved("app:1", LAYERS, dropped=1))
    with pytest.raises(Corrupt):
        read(saved("app:1", LAYERS)[:5_000])


def test_the_partial_archive_serves_both_stores_and_lacks_present_layers(tmp_path):
    files = BlobFiles(tmp_path)
    for data in (config_of(LAYERS), LAYERS[-1]):
        files.add(blob_of(data), [data])
    data = b"".join(partial_archive(MANIFEST, "host/app:1", 3, files.path))
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        names = {name.replace("blobs/sha256/", "sha256:") for name in archive.getnames()}
    blobs = {MANIFEST.digest, MANIFEST.config.digest, MANIFEST.layers[-1].digest}
    assert {"manifest.json", "index.json", "oci-layout", *blobs} == names


@pytest.mark.parametrize(("limit", "gone"), [(9, "old"), (2, "old new"), (0, "old new wanted")])
def test_a_full_cache_keeps_the_layers_of_deployed_images(limit, gone):
    ages = {"needed": 9e9, "wanted": 9e9, "old": 9e3, "new": 1}
    files = [BlobFile(name=name, size=1, idle_s=age) for name, age in ages.items()]
    kept = {"needed": {"sha256:needed"}, "wanted": {"sha256:wanted"}}
    chosen = surplus(files, **kept, limit_bytes=limit, is_thorough=False)
    assert gone.split() == [file.name for file in chosen]


def test_a_base_that_is_pruned_before_the_load_is_fetched_too(tmp_path):
    image, store, texts = Image(digest=MANIFEST.digest, manifest=MANIFEST), AsyncMock(), []
    download = AsyncMock(image=image, location=Location(), has_client=False)
    download.source, download.received_bytes = "n1", 0
    download.get.side_effect = lambda _: texts.append(transfer.text("app:1"))
    store.id_of.side_effect, store.present_layers.side_effect = ["", "", "id"], [3, 0]
    store.load.side_effect = [RuntimeFailure(Reason.PULL_FAILED, "no such file"), None]
    transfer = Transfer(download, BlobCache(tmp_path), store, AsyncMock(), "n3")
    asyncio.run(transfer.run(loads=True))
    assert (transfer.image_id, transfer.failure) == ("id", None)
    download.get.assert_any_call(MANIFEST.layers[0])
    assert texts[0] == "n3 gets app:1 from n1: 0.0 MB of 0.0 MB"
