"""A container outlives a process that the kernel has killed at the container's memory limit."""

import json

import pytest

from tests.support.dev import dev_cluster, eventually
from tests.support.docker_engine import IMAGE

pytestmark = [pytest.mark.slow, pytest.mark.docker]

FILE = f"""
x-limited: &limited {{image: "{IMAGE}", command: sleep 600, mem_limit: 16m, stop_grace_period: 0s}}
services: {{db: *limited, calm: *limited}}
"""


def test_each_kill_is_an_event_of_the_task_that_keeps_running(tmp_path):
    with dev_cluster(tmp_path, "--nodes=1") as dev:
        dev.deploy(FILE)
        [before] = dev.tasks("t_db")

        def kills():
            rows = map(json.loads, dev.run("events", "-o", "json").splitlines())
            return [(x["name"], x["at"]) for x in rows if x["event"] == "process killed"]

        def kill():
            known = kills()
            assert dev.try_("exec", "t_db", "--", "tail", "/dev/zero").returncode == 137
            eventually(lambda: kills() != known)

        kill()
        kill()
        assert ["t_db.1"] == [name for name, _ in kills()]
        assert [before["id"]] == [task["id"] for task in dev.tasks("t_db")]
