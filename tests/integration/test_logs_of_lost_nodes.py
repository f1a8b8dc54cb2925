"""The lines of a running task and of a failed one outlive their node."""

import gzip
from contextlib import suppress

import pytest

from tests.support.dev import dev_cluster, eventually, process_service

pytestmark = pytest.mark.slow


def copied(dev):
    """Return the content of all copies, on whichever node they lie."""
    with suppress(EOFError):  # a batch is being written
        files = dev.directory.glob("*/**/log-copies/*.gz")
        return b"".join(gzip.decompress(file.read_bytes()) for file in files)
    return b""


def test_the_lines_are_read_after_the_node_is_lost_and_after_it_is_removed(tmp_path):
    with dev_cluster(tmp_path) as dev:
        node = "n2" if dev.leader() == "n3" else "n3"
        more = (
            "      restart_policy: {condition: none}\n"
            f"      placement: {{constraints: [node.hostname=={node}]}}"
        )
        one_fails = (
            f"seq 100; mkdir {tmp_path}/one 2>&- && exec sleep 1000; echo no luck >&2; exit 3"
        )
        dev.deploy(process_service(command_=one_fails, more=more), "--detach")
        eventually(lambda: "keep the last lines" in dev.run("cluster", "log"))
        eventually(lambda: b"no luck" in (data := copied(dev)) and data.count(b'"100"') == 2)
        before = sorted(dev.run("logs", "t_web").splitlines())
        assert 201 == len(before)

        dev.dev("kill", node)
        done = dev.try_("logs", "t_web")
        assert before == sorted(done.stdout.splitlines())
        assert "and its copy ends at" in done.stderr

        dev.run("node", "rm", "--force", node)
        assert before == sorted(dev.try_("logs", "t_web").stdout.splitlines())
        found = dev.try_("logs", "t", "--grep", "^50$", "-C", "1").stdout
        assert (2, 4) == (found.count(f"@{node} | 50"), found.count(f"@{node} - "))
