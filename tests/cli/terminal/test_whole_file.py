"""A file that is not written whole leaves nothing behind."""

import signal
import subprocess
import sys

import pytest

from tests.support.patience import PATIENCE_S

PROGRAM = """
import signal, sys
from pathlib import Path
from meshswarm.cli.terminal.whole_file import written
number = int(sys.argv[1])
signal.signal(number, signal.Handlers[sys.argv[2]])
with written(Path("x.tar")) as file:
    file.write(b"data")
    signal.raise_signal(number)
"""

BACKUP_WITH_STOP = """
import asyncio, signal, sys
from pathlib import Path
from unittest.mock import AsyncMock, Mock
from meshswarm.actions.volumes import transfers
from meshswarm.cli.volumes import saving
from meshswarm.model.volume_backup import BackupSource, BackupSpec

async def streamed(*_):
    signal.raise_signal(int(sys.argv[1]))
    yield await asyncio.Event().wait()

async def propose(command):
    print(type(command).__name__, flush=True)

transfers._until_stopped, saving.streamed = AsyncMock(), streamed
saving.volume_name = Mock(return_value="data")
saving.source_of = Mock(return_value=BackupSource(volume="data", node_id="n"))
client = AsyncMock(propose=propose)
asyncio.run(saving.back_up(client, BackupSpec(volume="data"), Path("x.tar"), stop=True))
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_lets_the_tasks_that_a_backup_has_stopped_start_at_once(tmp_path, number):
    command = [sys.executable, "-c", BACKUP_WITH_STOP, str(int(number))]
    done = subprocess.run(
        command, cwd=tmp_path, timeout=PATIENCE_S, check=False, capture_output=True, text=True
    )
    assert ["BeginTransfer", "CancelTransfer"] == done.stdout.split(), done.stderr
    assert (-number, []) == (done.returncode, list(tmp_path.iterdir()))


@pytest.mark.parametrize(
    ("number", "handler", "code", "files"),
    [
        (signal.SIGTERM, "SIG_DFL", -signal.SIGTERM, []),
        (signal.SIGHUP, "SIG_DFL", -signal.SIGHUP, []),
        (signal.SIGHUP, "SIG_IGN", 0, ["x.tar"]),
    ],
)
def test_a_signal_leaves_no_part_file(tmp_path, number, handler, code, files):
    command = [sys.executable, "-c", PROGRAM, str(int(number)), handler]
    done = subprocess.run(command, cwd=tmp_path, timeout=PATIENCE_S, check=False)
    assert (code, files) == (done.returncode, [path.name for path in tmp_path.iterdir()])
