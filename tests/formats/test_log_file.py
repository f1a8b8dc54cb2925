"""A process keeps its own log file within a limit, and leaves a user's file alone."""

import subprocess
import sys

import pytest

PROGRAM = """
import logging, pathlib, sys
from meshswarm.formats import durable_file
durable_file.MAX_BYTES = 1_000
logging.basicConfig(handlers=[durable_file.stderr_handler(pathlib.Path(sys.argv[1]))])
for number in range(500):
    logging.warning("line %d", number)
sys.exit("the last words")
"""


@pytest.mark.parametrize(
    ("name", "files"), [("node.log", ["node.log", "node.log.1"]), ("mine.log", ["mine.log"])]
)
def test_only_the_own_file_is_rotated(tmp_path, name, files):
    with (tmp_path / name).open("ab") as output:
        command = [sys.executable, "-c", PROGRAM, tmp_path / "node.log"]
        subprocess.run(command, stdout=output, stderr=output, check=False)
    assert files == sorted(file.name for file in tmp_path.iterdir())
    assert (tmp_path / name).read_text().endswith("line 499\nthe last words\n")
    assert (name == "node.log") == all(file.stat().st_size < 1_100 for file in tmp_path.iterdir())
