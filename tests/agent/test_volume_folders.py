"""A volume's folder is packed and replaced faithfully, whatever else happens to it meanwhile."""

import fcntl
import os
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Unavailable
from tests.support.dev import eventually
from tests.support.volume_files import facts_of, fill

pytestmark = pytest.mark.skipif(not folders.is_possible(), reason="needs root and GNU tar")

ANYONE = 2**32 - 1
ACL_ENTRIES = ((1, 7, ANYONE), (2, 7, 33), (4, 5, ANYONE), (16, 7, ANYONE), (32, 0, ANYONE))
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in ACL_ENTRIES)
"""An access control list that lets user 33 write, as the kernel stores it."""

REPLACE = """
import sys, pathlib
from meshswarm.agent.volumes import folders
folders.replace(*map(pathlib.Path, sys.argv[1:]))
"""


def volume(parent: Path, name: str) -> Path:
    folder = parent / name / "_data"
    folder.mkdir(parents=True)
    return folder


def test_restored_files_inherit_nothing_from_the_old_folder(tmp_path: Path) -> None:
    old, staged = volume(tmp_path, "old"), volume(tmp_path, "staged")
    fill(staged)
    os.setxattr(old, "system.posix_acl_default", ACL)
    os.setxattr(old, "user.outdated", b"1")
    old.chmod(0o2770)
    folders.replace(old, staged)
    assert facts_of(old) == facts_of(staged)
    assert os.listxattr(old) == os.listxattr(staged)


@pytest.mark.parametrize("program", ["find", "cp"])
def test_a_program_that_outlives_its_node_keeps_the_volume_locked(
    tmp_path: Path, program: str
) -> None:
    old, staged, gate = volume(tmp_path, "old"), volume(tmp_path, "staged"), tmp_path / "gate"
    (tmp_path / program).write_text(
        f"#!/bin/sh\ntouch {gate}; while [ -e {gate} ]; do sleep 0.05; done"
    )
    (tmp_path / program).chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    with subprocess.Popen([sys.executable, "-c", REPLACE, old, staged], env=environment) as node:
        eventually(gate.exists)
        node.kill()
    lock = os.open(old.parent, os.O_RDONLY)
    try:
        with pytest.raises(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    finally:
        os.close(lock)
        gate.unlink()
    fill(staged)
    folders.replace(old, staged)
    assert facts_of(old) == facts_of(staged)


def pack_while_resized(folder: Path, size: int, *, is_still: bool) -> None:
    """Pack the folder, and give its only file this size once tar has begun to read it."""
    ours, theirs = socket.socketpair()

    def pack() -> None:
        with theirs:
            folders.pack(folder, is_still, theirs)

    with ThreadPoolExecutor(1) as thread, ours:
        packed = thread.submit(pack)
        ours.recv(1)
        os.truncate(folder / "dump", size)
        while ours.recv(1 << 20):
            pass
        packed.result()


@pytest.mark.parametrize("size", [4 << 20, 64 << 20], ids=["plain", "sparse"])
def test_a_file_that_shrinks_is_not_saved_with_zeros(tmp_path: Path, size: int) -> None:
    (tmp_path / "dump").write_bytes(os.urandom(4 << 20))
    os.truncate(tmp_path / "dump", size)
    with pytest.raises(Unavailable, match=r"the file \./dump shrank"):
        pack_while_resized(tmp_path, 0, is_still=False)


def test_a_file_may_grow_in_a_backup_but_not_in_a_move(tmp_path: Path) -> None:
    (tmp_path / "dump").write_bytes(os.urandom(4 << 20))
    pack_while_resized(tmp_path, 5 << 20, is_still=False)
    with pytest.raises(Conflict, match="changed"):
        pack_while_resized(tmp_path, 6 << 20, is_still=True)
