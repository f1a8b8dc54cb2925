"""An encrypted file reads as its data does, from any position, and shows any damage."""

import os
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.errors import Corrupt
from meshswarm.formats.encryption import sealed_file
from meshswarm.formats.encryption.key_file import NO_KEYS, DataKey, KeyRing
from meshswarm.formats.encryption.sealed_file import (
    SealedWriter,
    check_without_key,
    open_sealed,
    read_head,
    resumed,
    size_of,
    writer,
)

KEY = DataKey.random()
RING = KeyRing((DataKey.random(), KEY))
SIZES = (0, 1, 99, 100, 101, 200, 250)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(sealed_file, "BLOCK_BYTES", 100)


def opened(path):
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def write(path, data, key=KEY, *, step=37):
    descriptor = opened(path)
    try:
        file = writer(descriptor, key, b"about")
        for at in range(0, len(data), step):
            file.append(data[at : at + step])
        file.finish()
        assert file.size == len(data)
    finally:
        os.close(descriptor)


def read(path, ring=RING):
    with open_sealed(path, ring, path.name) as file:
        size = size_of(file)
        data = file.read()
    assert len(data) == size
    return data


@pytest.mark.parametrize("size", SIZES)
def test_data_is_read_back_and_is_not_in_the_file(tmp_path, size):
    data = (b"secret" * 100)[:size]
    write(tmp_path / "file", data)
    assert read(tmp_path / "file") == data
    assert b"secret" not in (tmp_path / "file").read_bytes()
    with open_sealed(tmp_path / "file", RING, "file") as file:
        for at in (0, size // 2, max(0, size - 1), size):
            file.seek(at)
            assert file.read(70) == data[at : at + 70]


def test_a_file_that_is_not_encrypted_is_read_as_it_is(tmp_path):
    write(tmp_path / "file", b"plain" * 50, key=None)
    assert (tmp_path / "file").read_bytes() == b"plain" * 50
    assert read(tmp_path / "file", NO_KEYS) == b"plain" * 50
    assert read_head(tmp_path / "file") is None


def test_without_its_key_a_file_shows_its_description_and_its_damage_only(tmp_path):
    path = tmp_path / "file"
    write(path, b"secret" * 50)
    with pytest.raises(Corrupt, match="file is encrypted with a data key that is not here"):
        read(path, NO_KEYS)
    head = read_head(path)
    assert head.about == b"about"
    check_without_key(path, head)
    whole = path.read_bytes()
    for at in range(head.start, len(whole)):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        with pytest.raises(Corrupt, match="the checksum is wrong"):
            check_without_key(path, head)


@pytest.mark.parametrize("size", [99, 200])
def test_every_flipped_byte_is_noticed(tmp_path, size):
    path, data = tmp_path / "file", bytes(size)
    write(path, data)
    whole = path.read_bytes()
    for at in range(len(whole)):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        with suppress(Corrupt):
            assert read(path) != data, "without its head it is no encrypted file"
    path.write_bytes(whole + b"\0")
    with pytest.raises(Corrupt, match="file is damaged"):
        read(path)


def test_blocks_cannot_change_places_or_files(tmp_path):
    write(tmp_path / "one", b"1" * 100 + b"2" * 100)
    write(tmp_path / "other", b"3" * 200)
    one, other = ((tmp_path / name).read_bytes() for name in ("one", "other"))
    start, block = read_head(tmp_path / "one").start, sealed_file._stored_bytes()
    first, second = one[start : start + block], one[start + block :]
    for blocks in (second + first, first + other[start + block :]):
        (tmp_path / "mixed").write_bytes(one[:start] + blocks)
        with pytest.raises(Corrupt, match="mixed is damaged at byte"):
            read(tmp_path / "mixed")


@given(
    data=st.binary(min_size=1, max_size=450),
    cut=st.floats(0, 1),
    is_sealed=st.booleans(),
    knows=st.booleans(),
)
def test_an_interrupted_file_is_continued_where_it_is_whole(
    tmp_path_factory, data, cut, is_sealed, knows
):
    path = tmp_path_factory.mktemp("part") / "part"
    write(path, data, KEY if is_sealed else None)
    os.truncate(path, round(cut * path.stat().st_size))
    newer = DataKey.random()
    ring = KeyRing((KEY, newer)) if knows else KeyRing((newer,))
    descriptor = opened(path)
    try:
        file = resumed(descriptor, newer if is_sealed else None, ring, b"about", len(data))
        assert file.size <= len(data)
        assert file.size == 0 or knows or not is_sealed
        file.append(data[file.size :])
        file.finish()
    finally:
        os.close(descriptor)
    assert read(path, ring) == data


def test_a_part_of_another_file_is_begun_anew(tmp_path):
    write(tmp_path / "part", b"x" * 300)
    descriptor = opened(tmp_path / "part")
    try:
        assert resumed(descriptor, KEY, RING, b"other", 300).size == 0
        assert resumed(descriptor, KEY, RING, b"other", 300).size == 0
        assert isinstance(resumed(descriptor, KEY, RING, b"other", 300), SealedWriter)
    finally:
        os.close(descriptor)
