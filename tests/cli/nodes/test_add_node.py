"""`config add-node` writes the files of one more node, and lets it into the cluster."""

from pathlib import Path

import pytest

from meshswarm.cli.main import main
from meshswarm.mesh import keys
from meshswarm.model.member import MemberRole
from meshswarm.model.roster import KnownManager
from meshswarm.settings import load_settings
from tests.support.fake_cluster import FakeClient, cluster_of


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeClient:
    """A cluster whose manager listens on 10.0.0.7."""
    conf = tmp_path / "conf"
    assert main(["config", "init", "--node", "n1=10.0.0.1:4747", "--out", str(conf)]) == 0
    monkeypatch.setenv("MESHSWARM_CONTEXT", str(conf / "client.toml"))
    client = FakeClient(cluster_of("n7"))
    key = keys.generate().public
    client.known = (KnownManager(name="n7", public_key=key, address="10.0.0.7:4747"),)
    return client


@pytest.mark.parametrize(
    ("node", "role"), [("n8", MemberRole.WORKER), ("n8=10.0.0.8:4747", MemberRole.MANAGER)]
)
def test_the_files_are_those_of_a_member(
    client: FakeClient, tmp_path: Path, node: str, role: MemberRole
) -> None:
    assert main(["config", "add-node", node, "--out", str(tmp_path)], client.connect) == 0
    settings = load_settings(tmp_path / "n8.toml", {})
    assert keys.load(settings.key_file).id == settings.me.id
    assert role is client.view.members[settings.me.id].role
    assert ["10.0.0.7:4747"] == [manager.address for manager in settings.managers]


def test_a_refused_node_leaves_no_files(
    client: FakeClient, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["config", "add-node", "n8", "--out", str(tmp_path / "a")], client.connect) == 0
    assert main(["config", "add-node", "n8", "--out", str(tmp_path / "a")], client.connect) == 6
    assert main(["config", "add-node", "n8", "--out", str(tmp_path / "b")], client.connect) == 6
    assert "there is a worker named n8 already" in capsys.readouterr().err
    assert [] == list((tmp_path / "b").iterdir())


def test_a_worker_without_an_address_cannot_become_a_manager(
    client: FakeClient, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["config", "add-node", "n8", "--out", str(tmp_path)], client.connect) == 0
    assert main(["node", "promote", "n8"], client.connect) == 6
    assert "set `listen` under [mesh] and `address` in its row" in capsys.readouterr().err
