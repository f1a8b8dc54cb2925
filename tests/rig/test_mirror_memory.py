"""A mirrored database survives a server that runs out of memory, and then a killed mirror process.

`pytest -rP` shows the longest pause of its commits.
"""

import json
import logging
import shutil
import sys
import sysconfig
import time
from contextlib import suppress
from pathlib import Path

import pytest
from attrs import evolve

from tests.support.mirror_pressure import HEARTBEAT
from tools.rig.database_images import MARIADB_PACKAGES
from tools.rig.packages import from_debian
from tools.rig.servers import disks
from tools.rig.servers.site import raised

pytestmark = [pytest.mark.servers, pytest.mark.engines]

log = logging.getLogger(__name__)

ROOT = Path(__file__).parents[2]
LIBRARIES = ("attr", "attrs", "cattrs", "cbor2", "typing_extensions.py")
"""The packages that the mirror's client imports."""

XFS_PACKAGES = ("xfsprogs", "libinih1", "liburcu8")
MEMORY_BYTES = 900 << 20
PATIENCE_S, HUNG_S = 600, 40

# NOTIFY_SOCKET lets the client give each process a scope, as it does in a node.
TRIAL = """
systemd-run --quiet --unit trial --working-directory /opt/trial --property OOMPolicy=continue \
    --setenv NOTIFY_SOCKET=/run/systemd/notify sh -c '
    /opt/python/bin/python3 -m tests.support.mirror_pressure /srv/trial 5 >result 2>errors
    touch ended'
"""

# This runs outside the server's control group, so it has memory even if the trial hangs.
ABORT = """
set +e
for thread in $(grep -l 'State:.D' /proc/[0-9]*/task/*/status); do
    cat ${thread%status}comm ${thread%status}stack
done
umount --force --lazy --no-canonicalize /srv/trial/*/*/disk/pool/devices/*
cat /opt/trial/result /opt/trial/errors /srv/trial/*/*/mirror/log
"""


def equip(server, packages):
    """Give a server the programs, this Python, and the code of the trial."""
    for files in packages:
        server.run("mkdir /opt/files")
        shutil.copytree(files, server.path("/opt/files"), symlinks=True, dirs_exist_ok=True)
        server.run("tar -cC /opt/files . | tar -xC / --keep-directory-symlink; rm -r /opt/files")
    unneeded = shutil.ignore_patterns("site-packages", "include", "*.a")
    shutil.copytree(sys.base_prefix, server.path("/opt/python"), symlinks=True, ignore=unneeded)
    trial, installed = server.path("/opt/trial"), Path(sysconfig.get_path("purelib"))
    for name in ("meshswarm", "tests/support"):
        shutil.copytree(ROOT / name, trial / name)
    for name in LIBRARIES:
        (installed / name).copy_into(trial)
    server.run("ldconfig; sync -f /opt")


def test_mariadb_commits_through_a_lack_of_memory_and_the_standby_has_every_row():
    packages = (from_debian("mariadb", MARIADB_PACKAGES), from_debian("xfs", XFS_PACKAGES))
    with raised(a=evolve(disks.with_docker(12), fits_in_memory=False)) as site:
        server = site["a"]
        equip(server, packages)
        server.limit_memory(MEMORY_BYTES)
        trial, beat = server.path("/opt/trial"), server.path(HEARTBEAT)
        try:
            server.run(TRIAL)
            deadline = time.monotonic() + PATIENCE_S
            while not (trial / "ended").exists():
                assert time.monotonic() < deadline, "the trial does not end"
                with suppress(FileNotFoundError):
                    assert time.time_ns() - beat.stat().st_mtime_ns < HUNG_S * 1e9, "commits hang"
                time.sleep(1)
        finally:
            log.warning("%s", server.try_(ABORT).stdout)
        result = json.loads((trial / "result").read_text())
    assert result["confirmed"] == result["found"] > 50
    assert ("mounted", "OK", True) == (result["volume"], result["check"], result["has_scope"])
