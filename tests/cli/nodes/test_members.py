"""`node promote`, `demote` and `rm` tell people whether the change is complete."""

import json

import pytest

from meshswarm.actions.nodes import members
from meshswarm.cli.main import main
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeState
from meshswarm.store.commands import SetNodeState
from meshswarm.store.topics.members import ImportMembers, NewMember
from meshswarm.store.view import View
from tests.support.fake_cluster import FakeClient, cluster_of, then


def members_of(view: View, worker: str | None = None) -> FakeClient:
    rows = tuple(
        NewMember(
            id=node.id,
            name=node.name,
            role=MemberRole.WORKER if node.name == worker else MemberRole.MANAGER,
            public_key=node.name.encode() * 20,
            address=f"{node.name}:1",
        )
        for node in view.sorted_nodes()
    )
    client = FakeClient(then(view, ImportMembers(members=rows)))
    client.on_change = lambda view: view
    return client


def two_managers_and_a_worker() -> FakeClient:
    return members_of(cluster_of("n1", "n2", "n3"), worker="n3")


def test_lost_managers_are_removed_after_a_recovery(capsys: pytest.CaptureFixture[str]) -> None:
    view = cluster_of("n1", "n2", "n3")
    for node in view.sorted_nodes()[1:]:
        view = then(view, SetNodeState(node_id=node.id, state=NodeState.DOWN, message="lost"))
    assert main(["node", "rm", "--no-wait", "-o", "json", "n2"], members_of(view).connect) == 0
    assert [{"name": "n2", "effect": "leaving"}] == json.loads(capsys.readouterr().out)


@pytest.mark.parametrize(
    ("command", "begun", "complete"),
    [
        (["promote", "n3"], "to be manager", "promoted"),
        (["demote", "n2"], "to be worker", "demoted"),
        (["rm", "--force", "n3"], "leaving", "removed"),
        (["demote", "n3"], "unchanged", "unchanged"),
    ],
)
def test_a_complete_change_is_shown_as_complete(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    command: list[str],
    begun: str,
    complete: str,
) -> None:
    async def at_once(*_: object) -> None:
        return

    def printed(*options: str) -> str:
        assert main(["node", *command, *options], two_managers_and_a_worker().connect) == 0
        return capsys.readouterr().out.strip()

    for wait in ("refuse_unreached", "_until_voting"):
        monkeypatch.setattr(members, wait, at_once)
    for condition in ("has_role", "is_gone"):
        monkeypatch.setattr(members, condition, lambda *_, **__: True)
    assert printed().endswith(complete)
    assert printed("--no-wait").endswith(begun)
    assert [{"name": command[-1], "effect": begun}] == json.loads(printed("-o", "json"))


@pytest.mark.parametrize("command", [["demote"], ["rm", "--force"]])
@pytest.mark.parametrize(("nodes", "worker", "warns"), [(3, "", 1), (4, "", 0), (4, "n3", 0)])
def test_it_warns_if_the_cluster_stops_surviving_a_loss(capsys, command, nodes, worker, warns):
    client = members_of(cluster_of(*(f"n{x + 1}" for x in range(nodes))), worker)
    assert 0 == main(["node", *command, "--no-wait", "n3"], client.connect)
    assert warns == capsys.readouterr().err.count("with 2 managers left, no standby takes over")


@pytest.mark.parametrize("is_willing", [False, True])
async def test_a_node_is_expelled_unless_it_leaves_at_its_own_wish(is_willing):
    client = two_managers_and_a_worker()
    await members.remove_nodes(
        client, ["n3"], force=True, wait_s=None, tell=print, is_willing=is_willing
    )
    (leaving,) = (member for member in client.view.members.values() if member.leaves)
    assert leaving.is_expelled is not is_willing
