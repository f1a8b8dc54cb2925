"""A small file has its old content or the new one, whatever happens while it is replaced."""

import os
import stat

import pytest

from meshswarm.formats.durable_file import replace_file


def test_the_new_content_is_there_and_for_its_owner_only(tmp_path):
    file = tmp_path / "state"
    for data in (b"old, and longer", b"new"):
        replace_file(file, data)
        assert data == file.read_bytes()
    assert 0o600 == stat.S_IMODE(file.stat().st_mode)
    assert [file] == list(tmp_path.iterdir())


def test_a_disk_that_fails_leaves_the_old_content(tmp_path, monkeypatch):
    file = tmp_path / "state"
    replace_file(file, b"old")

    def fail(descriptor):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="No space left"):
        replace_file(file, b"new")
    assert file.read_bytes() == b"old"
