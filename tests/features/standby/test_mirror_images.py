"""The images of a volume group act like a disk with a cache, on a real XFS."""

import errno
import fcntl
import os
import random
import subprocess
from contextlib import closing
from unittest.mock import Mock

import pytest

from meshswarm.features.standby.agent.mirror import batch, kernel
from meshswarm.features.standby.agent.mirror.images import LOG_BYTES, ImageFiles
from meshswarm.features.standby.mirror.interface import IMAGE, MIB
from tests.support.mirrors import GROUP, lack
from tests.support.seeds import sampled

pytestmark = [pytest.mark.chaos, pytest.mark.skipif(bool(lack()), reason=lack())]

BLOCK, SIZE = 4096, 2 * MIB


@pytest.fixture
def pool(tmp_path):
    disk, folder = tmp_path / "disk.img", tmp_path / "pool"
    with disk.open("wb") as file:
        file.truncate(320 * MIB)
    subprocess.run(["mkfs.xfs", "-q", disk], check=True)
    subprocess.run(["mount", "-o", "loop,X-mount.mkdir", disk, folder], check=True)
    yield Mock(groups=folder, insist=lambda change: change())
    subprocess.run(["umount", folder], check=True)
    disk.unlink()


@pytest.fixture
def images(pool):
    with closing(ImageFiles(pool, GROUP)) as files:
        files.create(IMAGE)
        files.resize(IMAGE, SIZE)
        yield files


def on_disk(images, name=IMAGE):
    return (images.folder / name).read_bytes()


@pytest.mark.parametrize("has_aio", [True, False])
@pytest.mark.parametrize("seed", sampled(list(range(20)), in_ci=2))
def test_any_mix_of_requests_gives_what_a_plain_file_would(images, seed, has_aio):
    chance, models = random.Random(seed), {IMAGE: bytearray(SIZE)}
    if not has_aio:
        images._batch.close()
    for step in range(600):
        name = chance.choice([IMAGE] * 8 + list(models))
        length = BLOCK * chance.choice([1, 1, 1, 1, 2, 5, 64, 256])
        offset = chance.randrange(0, SIZE - length + 1, BLOCK)
        place = slice(offset, offset + length)
        match chance.choices(["write", "read", "discard", "sync", "clone"], [40, 2, 1, 6, 1])[0]:
            case "write":
                models[name][place] = data = chance.randbytes(length)
                images.write(name, offset, data)
            case "read":
                assert models[name][place] == images.read(name, offset, length)
            case "discard":
                models[name][place] = bytes(length)
                images.discard(name, offset, length)
            case "sync":
                images.sync(name)
                assert models[name] == on_disk(images, name)
            case "clone":
                models[str(step)] = models[name].copy()
                images.clone(name, str(step))
    for name, model in models.items():
        images.sync(name)
        assert model == on_disk(images, name)


def test_no_sync_succeeds_without_a_write_that_has_failed(images, monkeypatch):
    data = [os.urandom(BLOCK), os.urandom(BLOCK)]
    images.write(IMAGE, 0, data[0])
    images.write(IMAGE, MIB, data[1])
    with monkeypatch.context() as patch:
        patch.setattr(batch.WriteBatch, "_write_together", lambda *_: {0: -errno.EIO})
        patch.setattr(os, "pwrite", Mock(side_effect=OSError(errno.EIO, "bad sector")))
        for _ in range(2):
            with pytest.raises(OSError, match="bad sector"):
                images.sync(IMAGE)
    images.sync(IMAGE)
    assert data == [on_disk(images)[offset:][:BLOCK] for offset in (0, MIB)]


def test_the_writes_of_a_deleted_image_reach_no_later_one(images):
    images.write(IMAGE, 0, b"x" * BLOCK)
    images.delete(IMAGE)
    images.create(IMAGE)
    images.sync(IMAGE)
    assert b"" == on_disk(images)


def test_only_a_log_gets_blocks_of_its_own_in_advance(images):
    old = os.urandom(MIB)
    images.write(IMAGE, 0, old)
    images.clone(IMAGE, "snapshot")
    for offset in (0, BLOCK, LOG_BYTES, 2 * BLOCK):
        images.write(IMAGE, offset, old[offset:][:BLOCK])
        images.sync(IMAGE)
    with kernel.opened(images.folder / IMAGE) as file:
        assert [(LOG_BYTES + BLOCK, SIZE)] == kernel.not_owned(file, 0, SIZE)
    assert on_disk(images, "snapshot") == on_disk(images) == old + bytes(MIB)


def test_a_failed_read_counts_against_the_disk_and_a_long_clone_does_not(pool, images, monkeypatch):
    seen = []
    monkeypatch.setattr(fcntl, "ioctl", lambda *_: seen.append(images.is_cloning))
    images.clone(IMAGE, "other")
    monkeypatch.setattr(os, "preadv", Mock(side_effect=OSError(errno.EIO, "bad sector")))
    with pytest.raises(OSError, match="bad sector"):
        images.read(IMAGE, 0, BLOCK)
    assert ([True], False, 1) == (seen, images.is_cloning, pool.note_failed_read.call_count)
