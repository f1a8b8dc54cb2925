"""The mirror's mounts in the namespace that systemd gives a node, which follows the host's."""

import subprocess
import sys

import pytest

from tests.support.mirrors import lack

pytestmark = [pytest.mark.chaos, pytest.mark.skipif(bool(lack()), reason=lack())]

REMOVE = """import pathlib, sys
from meshswarm.features.standby.agent.mirror.volume import remove_mount
remove_mount(pathlib.Path(sys.argv[1]), 0)"""

HOST = """mount -t tmpfs pool "$0"; mount --make-shared "$0"; mkdir "$0/live" "$0/old-root"
unshare --mount --propagation slave sh -ec '
    test "$3" = False || mount --bind "$0" "$0/old-root"
    mount -t tmpfs mirror "$0/live"; nsenter --target 1 --mount mount -t tmpfs host "$0/live"
    "$1" -c "$2" "$0/live"' "$0" "$@"
cat /proc/self/mounts"""
"""Up to version 252, systemd leaves the old root in the namespace of a unit."""


@pytest.mark.parametrize("has_old_root", [False, True])
def test_an_unmount_also_ends_the_mount_that_the_host_has_repeated(tmp_path, has_old_root):
    as_process_1 = ["unshare", "--mount", "--pid", "--fork", "--mount-proc", "sh", "-ec"]
    command = [*as_process_1, HOST, tmp_path, sys.executable, REMOVE, str(has_old_root)]
    mounts = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    assert f"{tmp_path} " in mounts
    assert f"{tmp_path}/live" not in mounts
