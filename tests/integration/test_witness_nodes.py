"""A host joins as a witness, and lets the second server go on without the first."""

import pytest

from tests.support.dev import eventually, process_service
from tests.support.joined_nodes import joined_nodes

pytestmark = pytest.mark.slow


def test_a_witness_joins_and_the_other_server_takes_over(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with joined_nodes(tmp_path / "nodes") as nodes:
        dev = nodes.dev
        nodes.init("a")
        nodes.join("b", "manager")
        place = [name for name in nodes.place("c") if not name.startswith("--runtime")]
        join = ("node", "join", "--witness", *place)
        assert "this token is for workers" in dev.try_(*join, nodes.tokens["worker"]).stderr
        assert 2 == dev.try_(*join, "--runtime=process", nodes.tokens["manager"]).returncode
        dev.run(*join, nodes.tokens["manager"])
        nodes.start("c")
        eventually(lambda: [True] * 3 == [row["votes"] for row in dev.rows("node", "ls")])
        assert {"c"} == {row["name"] for row in dev.rows("node", "ls") if row["witness"]}
        assert "c is a witness" in dev.try_("node", "demote", "c").stderr
        assert "would hand leadership back" in dev.try_("cluster", "elect", "c").stderr

        dev.deploy(process_service(replicas=3))
        lost = nodes.leader()
        (left,) = {"a", "b"} - {lost}
        nodes.kill(lost)
        eventually(lambda: nodes.leader() == left)

        def places():
            return [task["node"] for task in dev.tasks("t_web") if task["state"] == "running"]

        eventually(lambda: places() == [left] * 3)
        assert "Traceback" not in nodes.log("c").read_text()
