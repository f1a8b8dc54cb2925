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
    assert (code, files) == (done.returncode, [one.name for one in tmp_path.iterdir()])
