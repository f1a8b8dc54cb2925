"""`node promote`, `demote` and `rm` tell people whether the change is complete."""

import json

import pytest

from meshswarm.cli import members
from meshswarm.cli.main import main
from meshswarm.model.member import MemberRole
from meshswarm.store.member_commands import ImportMembers, NewMember
from tests.support.fake_cluster import FakeClient, cluster_of, then


def two_managers_and_a_worker() -> FakeClient:
    view = cluster_of("n1", "n2", "n3")
    rows = tuple(
        NewMember(
            id=node.id,
            name=node.name,
            role=MemberRole.WORKER if node.name == "n3" else MemberRole.MANAGER,
            public_key=node.name.encode() * 20,
            address=f"{node.name}:1",
        )
        for node in view.sorted_nodes()
    )
    client = FakeClient(then(view, ImportMembers(members=rows)))
    client.on_change = lambda view: view
    return client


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

    for wait in ("_refuse_unreached", "_until_voting"):
        monkeypatch.setattr(members, wait, at_once)
    for condition in ("has_role", "is_gone"):
        monkeypatch.setattr(members, condition, lambda *_: True)
    assert printed().endswith(complete)
    assert printed("--no-wait").endswith(begun)
    assert [{"name": command[-1], "effect": begun}] == json.loads(printed("-o", "json"))
