"""The file of a volume's backup, and the folder in which a node keeps such files."""

import errno
import hashlib
import io
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from meshswarm.errors import Conflict, Invalid, MeshswarmError
from meshswarm.features.volume_backups.agent.server import KeptBackups
from meshswarm.features.volume_backups.file import CHECKSUM, END, NOTE, Note, Packer, Unpacker
from meshswarm.model.volume_backup import backup_name

ORIGIN = Note(volume="s_data", created_at_ms=5)
FILES = {"./a": b"one", "./" + "ü" * 120: b"", "./zeros": bytes(2048)}


def archive() -> bytes:
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w") as tar:
        for name, content in FILES.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return made.getvalue()


def cut(data: bytes, step: int) -> list[bytes]:
    return [data[at : at + step] for at in range(0, len(data), step)]


def packed(data: bytes, step: int = 1 << 20) -> bytes:
    packer = Packer(ORIGIN)
    return packer.head + b"".join(map(packer.pack, cut(data, step))) + packer.tail()


def unpacked(data: bytes, step: int = 1 << 20) -> bytes:
    unpacker = Unpacker("f")
    content = b"".join(map(unpacker.unpack, cut(data, step)))
    assert unpacker.finish() == ORIGIN
    return content + END


def members(data: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return {member.name: data[member.offset_data :][: member.size] for member in tar}


@pytest.mark.parametrize("step", [1, 511, 512, 700, 1 << 20])
def test_a_backup_is_a_tar_with_its_checksum_however_it_is_cut(step: int) -> None:
    backup = packed(archive(), step)
    assert list(members(backup)) == [NOTE, *FILES, CHECKSUM]
    assert members(backup)[CHECKSUM].decode().strip() == hashlib.sha256(backup[:-2048]).hexdigest()
    assert members(unpacked(backup, step)) == FILES


def test_every_changed_missing_or_added_byte_is_noticed() -> None:
    good = packed(archive())
    for at in range(len(good)):
        front, rest = good[:at], good[at + 1 :]
        for bad in (front + bytes([good[at] ^ 0x81]) + rest, front, good + bytes(at + 1)):
            with pytest.raises(Invalid):
                unpacked(bad)


def test_an_archive_that_breaks_off_within_zeros_gets_no_checksum() -> None:
    whole = archive()
    with pytest.raises(MeshswarmError, match="broke off"):
        packed(whole[: whole.index(b"./zeros") + 2048])


def test_the_size_in_an_extended_header_counts_as_for_files_beyond_8_gib() -> None:
    member = tarfile.TarInfo("big")
    member.pax_headers = {"size": "1024"}
    assert members(packed(member.tobuf() + bytes(1024) + END))["big"] == bytes(1024)


async def has_space(size: int) -> None:
    pass


async def pieces(data: bytes) -> AsyncIterator[bytes]:
    for piece in cut(data, 4096):
        yield piece


async def test_a_node_keeps_the_last_backups_of_each_volume_and_each_once(tmp_path: Path) -> None:
    kept = KeptBackups(tmp_path / "kept", "n1", has_space)
    other, *names = [backup_name("v-2", 0, 1), *(backup_name("v", 9_000, n) for n in (9, 10, 11))]
    for name in (other, *names):
        await kept.keep(name, pieces(packed(archive())), 2)
    await kept.keep(names[-1], pieces(b"a repeated order reads nothing"), 2)
    assert [backup.name for backup in await kept.listed()] == [*names[1:], other]
    after_clock_was_set_back = backup_name("v", 0, 12)
    await kept.keep(after_clock_was_set_back, pieces(packed(archive())), 1)
    assert [backup.name for backup in await kept.listed()] == [after_clock_was_set_back, other]
    with pytest.raises(Invalid):
        await kept.remove(f"../{other}")


async def test_a_failed_backup_leaves_nothing_and_removes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    kept, good = KeptBackups(tmp_path, "n1", has_space), packed(archive())
    first, second = backup_name("v", 0, 1), backup_name("v", 0, 2)
    await kept.keep(first, pieces(good), 1)
    with pytest.raises(Invalid, match="damaged"):
        await kept.keep(second, pieces(good[:-1]), 1)
    monkeypatch.setattr("os.fsync", full)
    with pytest.raises(Conflict, match="No space left"):
        await kept.keep(second, pieces(good), 1)
    assert contents(tmp_path) == {f"{first}.tar": good}


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}
