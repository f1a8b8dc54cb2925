"""The key file survives damage, opens with its wrapping key only, and never shows a data key."""

import pytest

from meshswarm.errors import Corrupt, Denied
from meshswarm.formats.encryption.key_file import (
    COPY_BYTES,
    MAX_KEYS,
    KeyFile,
    read_record,
    wrapping_key,
)

NODE, UNLOCK = wrapping_key(b"the node's secret key"), wrapping_key(b"the unlock key")


def test_keys_are_the_same_after_a_restart(tmp_path):
    file = KeyFile.create(tmp_path / "keys", NODE, now_ms=1)
    file.renew(now_ms=2)
    again = KeyFile.open(tmp_path / "keys", NODE)
    assert (again.ring, again.made_at_ms, again.is_locked) == (file.ring, 2, False)
    assert len(again.ring.keys) == 2
    stored = (tmp_path / "keys").read_bytes()
    assert [] == [key for key in file.ring.keys if key.secret in stored]


def test_either_copy_is_enough(tmp_path):
    path = tmp_path / "keys"
    ring = KeyFile.create(path, NODE, now_ms=1).ring
    whole = path.read_bytes()
    for at in (0, 9, 30, COPY_BYTES, COPY_BYTES + 30):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 4]) + whole[at + 1 :])
        assert KeyFile.open(path, NODE).ring == ring
    path.write_bytes(whole[: COPY_BYTES - 1])
    assert KeyFile.open(path, NODE).ring == ring
    path.write_bytes(whole[:30])
    with pytest.raises(Corrupt, match="both copies of the data keys are damaged"):
        KeyFile.open(path, NODE)


def test_a_locked_file_opens_with_the_unlock_key_only(tmp_path):
    path = tmp_path / "keys"
    file = KeyFile.create(path, NODE, now_ms=1)
    before = file.newest
    file.lock(UNLOCK, now_ms=2)
    with pytest.raises(Denied, match="encrypted with another key"):
        KeyFile.open(path, NODE)
    again = KeyFile.open(path, UNLOCK)
    assert (again.ring, again.is_locked, again.wrapped_by) == (file.ring, True, UNLOCK.id)
    assert again.newest != before, "the disk may still have the old file"
    assert again.ring.find(before.id) == before
    again.unlock(NODE)
    assert KeyFile.open(path, NODE).ring == file.ring


def test_keys_that_no_file_uses_are_forgotten_but_never_the_newest(tmp_path):
    path = tmp_path / "keys"
    file = KeyFile.create(path, NODE, now_ms=1)
    first, second, third = file.newest, file.renew(2), file.renew(3)
    file.keep({second.id})
    assert KeyFile.open(path, NODE).ring.keys == (second, third)
    file.keep(())
    assert KeyFile.open(path, NODE).ring.keys == (third,)
    assert first.id != third.id


def test_the_number_of_keys_is_limited(tmp_path):
    file = KeyFile.create(tmp_path / "keys", NODE, now_ms=0)
    made = [file.renew(number) for number in range(MAX_KEYS + 5)]
    assert KeyFile.open(tmp_path / "keys", NODE).ring.keys == tuple(made[-MAX_KEYS:])


def test_a_directory_without_keys_has_no_record(tmp_path):
    assert read_record(tmp_path / "keys") is None
    assert KeyFile.open(tmp_path / "keys", NODE) is None
