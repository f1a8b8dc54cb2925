"""The last lines of a failed task outlive its node."""

import pytest

from tests.support.dev import dev_cluster, eventually, process_service

pytestmark = pytest.mark.slow


def test_the_last_lines_are_read_after_the_node_is_lost(tmp_path):
    with dev_cluster(tmp_path) as dev:
        node = "n2" if dev.leader() == "n3" else "n3"
        more = (
            "      restart_policy: {condition: none}\n"
            f"      placement: {{constraints: [node.hostname=={node}]}}"
        )
        crash = "seq 100; echo out of luck >&2; exit 3"
        dev.deploy(process_service(replicas=1, command_=crash, more=more), "--detach")
        eventually(lambda: "keep the last lines" in dev.run("cluster", "log"))
        assert len(dev.run("logs", "t_web").splitlines()) == 101
        dev.dev("kill", node)
        done = dev.try_("logs", "t_web")
        texts = [line.partition(" | ")[2] for line in done.stdout.splitlines()]
        assert texts == [*map(str, range(62, 101)), "out of luck"]
        assert f"only the last lines of t_web.1@{node} are kept: its node" in done.stderr
