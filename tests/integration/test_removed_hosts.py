"""Hosts that the cluster has removed while they were off."""

from pathlib import Path

import pytest

from tests.support.dev import eventually, is_alive, process_service
from tests.support.joined_nodes import joined_nodes

pytestmark = pytest.mark.slow

ON_N2 = "      placement: {constraints: [node.hostname == n2]}"


@pytest.mark.parametrize("role", ["worker", "manager"])
def test_a_removed_host_ends_its_tasks_when_it_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with joined_nodes(tmp_path / "nodes") as nodes:
        nodes.init("n1")
        names = ["n2", "n3"] if role == "manager" else ["n2"]
        for name in names:
            nodes.join(name, role)
        nodes.dev.deploy(process_service(replicas=1, more=ON_N2))
        (gone,) = nodes.dev.tasks("t_web")
        if role == "manager":  # or the cluster loses its quorum with n2
            eventually(lambda: [True] * 3 == [row["votes"] for row in nodes.dev.rows("node", "ls")])
        nodes.kill("n2")
        nodes.dev.run("node", "rm", "--force", "n2")
        assert is_alive(int(gone["runtime_id"]))
        nodes.start("n2")
        assert 6 == nodes.processes["n2"].wait(timeout=60)
        assert "this node was removed from the cluster" in nodes.log("n2").read_text()
        eventually(lambda: not is_alive(int(gone["runtime_id"])))
