"""A drain or removal that only `volume move` can end says so, and `leave` finds its own cluster."""

import pytest
from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.contexts.files import user_context
from meshswarm.contexts.line import context_in, line_of
from meshswarm.control.nodes.kept_tasks import why_node_stays
from meshswarm.model.member import MemberRole
from meshswarm.model.service import RuntimeKind
from meshswarm.store.topics.members import ImportMembers, NewMember
from tests.support.fake_cluster import FakeClient, cluster_of, running, then

MOVE = "meshswarm volume move shop_data --from n1 --to NODE"
STACK = """
name: shop
services:
  db: {image: x, volumes: ['data:/data']}
  beside: {image: x, network_mode: 'service:db'}
  everywhere: {image: x, deploy: {mode: global}}
volumes: {data: }
"""


@pytest.fixture
def client(tmp_path):
    """A cluster whose worker n1 runs the stack."""
    view = cluster_of("n1")
    n1 = view.find_node("n1")
    n1 = evolve(n1, description=evolve(n1.description, runtimes=(RuntimeKind.DOCKER,)))
    worker = NewMember(id=n1.id, name="n1", role=MemberRole.WORKER, public_key=b"1" * 40)
    view = then(evolve(view, nodes=view.nodes.set(n1.id, n1)), ImportMembers(members=(worker,)))
    client = FakeClient(view)
    client.on_change = running
    (tmp_path / "compose.yml").write_text(STACK)
    assert 0 == main(["deploy", str(tmp_path / "compose.yml")], client.connect)
    return client


def test_a_drain_ends_when_only_a_volume_and_what_waits_for_it_are_left(client, capsys):
    assert 1 == main(["node", "drain", "n1", "--timeout", "20"], client.connect)
    assert capsys.readouterr().err.endswith(f" hint: {MOVE}\n")


def test_a_drain_with_a_deadline_is_waited_for(client):
    assert 0 == main(["node", "drain", "n1", "--deadline", "5s"], client.connect)


def test_a_removal_ends_at_once(client, capsys):
    assert 1 == main(["node", "rm", "--force", "n1", "--timeout", "20"], client.connect)
    (reason,) = why_node_stays(client.view, client.view.find_node("n1").id)
    assert f"n1 stays as long as shop_db.1 has its volumes there; {MOVE}" == reason
    assert f"  - {reason}\n" in capsys.readouterr().err


def cluster_in(folder):
    assert 0 == main(["config", "init", "--node", "n1=10.0.0.1:4747", "--out", str(folder)])
    return next(folder.glob("**/n*.toml")), next(folder.glob("**/client.toml"))


@pytest.mark.parametrize("named", ["other", "missing"])
def test_leave_uses_only_a_context_of_the_nodes_cluster(tmp_path, capsys, named):
    (settings, own), (_, other) = cluster_in(tmp_path / "own"), cluster_in(tmp_path / "other")
    context = other if named == "other" else tmp_path / "missing"
    leave = ["--context", str(context), "node", "leave", "--config", str(settings)]
    client = FakeClient(cluster_of("n1"))
    assert 5 == main(leave, client.connect)
    assert "n1 does not run, and cannot leave by itself" in capsys.readouterr().err
    user_context().parent.mkdir(parents=True)
    user_context().write_text(line_of(context_in(own)))
    main(leave, client.connect)
    assert [user_context()] == client.contexts
