"""The two streams of a plain process are read in the order of time."""

import os

from meshswarm.agent.runtimes.process.output import TaskOutput
from meshswarm.agent.runtimes.process.task_dir import TaskDir


def test_a_late_error_comes_after_a_long_output(tmp_path):
    folder = TaskDir(tmp_path, "t1")
    folder.path.mkdir()
    folder.log("stdout").write_text(("x" * 99 + "\n") * 3_000)
    os.utime(folder.log("stdout"), (1, 1))
    folder.log("stderr").write_text("boom\n")
    output, streams = TaskOutput(folder, None, 0), []
    while groups := output.read(last=True):
        streams += [line.stream for group in groups for line in group]
    output.close()
    assert streams == ["stdout"] * 3_000 + ["stderr"]
