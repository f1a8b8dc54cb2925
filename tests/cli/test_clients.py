"""`meshswarm client`: access for people and programs, and its end."""

import json
import tomllib
from pathlib import Path

import pytest

from meshswarm.cli.main import main
from meshswarm.contexts.line import context_of
from meshswarm.formats.pasted_line import CONTEXT, decode
from meshswarm.ids import node_id_of
from meshswarm.mesh import keys
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.member import MemberRole
from meshswarm.model.roster import KnownManager
from meshswarm.store.topics.members import ImportMembers, NewMember, PutClientKey
from tests.support.fake_cluster import FakeClient, cluster_of, then

Capture = pytest.CaptureFixture[str]

BOSS = keys.generate().public
SHOP_ONLY = Access(role=AccessRole.DEPLOY, stacks=("shop",), hides_others=True)


@pytest.fixture
def client(tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> FakeClient:
    """A cluster with one admin, and another manager than the context names."""
    out = str(tmp_path / "conf")
    assert main(["config", "init", "--node", "n1=10.0.0.1:4747", "--out", out]) == 0
    monkeypatch.setenv("MESHSWARM_CONTEXT", f"{out}/client.toml")
    capsys.readouterr()
    client = FakeClient(then(cluster_of("n1"), PutClientKey(name="boss", public_key=BOSS)))
    key = keys.generate().public
    client.known = (KnownManager(name="n7", public_key=key, address="10.0.0.7:4747"),)
    return client


def access_of(client: FakeClient, name: str) -> Access:
    (member,) = [member for member in client.view.members.values() if member.name == name]
    return member.access


def test_a_file_with_a_line_serves_as_a_context(client, capsys, tmp_path):
    assert main(["client", "add", "anna", "--role=admin"], client.connect) == 0
    file = tmp_path / "key"
    file.write_text(capsys.readouterr().out)
    assert (
        main(["--context", str(file), "client", "add", "ben", "--role=view"], client.connect) == 0
    )
    ben = context_of(decode(CONTEXT, capsys.readouterr().out.split()[-1]))
    assert main(["context", "use", str(file)]) == 0
    assert main(["context", "show", str(file), "-o", "json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (ben.cluster.id, "anna") == (shown["cluster_id"], shown["client"])


def test_a_new_client_gets_one_line_with_the_present_managers(
    client: FakeClient, capsys: Capture
) -> None:
    assert main(["client", "add", "anna", "--stack", "shop"], client.connect) == 0
    before, _, line = capsys.readouterr().out.strip().rpartition(" ")
    assert "meshswarm context add" == before
    context = context_of(decode(CONTEXT, line))
    assert ("anna", ["10.0.0.7:4747"]) == (
        context.client,
        [manager.address for manager in context.managers],
    )
    assert node_id_of(context.keys.public) in client.view.members
    assert SHOP_ONLY == access_of(client, "anna")


def test_hiding_others_may_still_be_asked_for(client):
    assert main(["client", "add", "anna", "--stack=shop", "--hide-others"], client.connect) == 0
    assert SHOP_ONLY == access_of(client, "anna")


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ([], "give the client a role"),
        (["--stack=pr-*"], "previews need a domain"),
        (["--stack=*", "--preview-domain=a.test"], "not a valid pattern"),
        (["--stack=p*r"], "only previews have a pattern"),
        (["--stack=shop", "--preview-data=shop"], "need a pattern"),
        (["--stack=shop", "--allow=root"], "there is no power `root`"),
        (["--role=view", "--allow=bind"], "it needs --stack"),
    ],
)
def test_a_client_without_clear_rights_is_not_added(client, capsys, options, words):
    before = client.view
    assert main(["client", "add", "anna", *options], client.connect) != 0
    assert words in capsys.readouterr().err
    assert before is client.view


def test_a_client_with_its_own_key_gets_a_file(
    client: FakeClient, capsys: Capture, tmp_path: Path
) -> None:
    assert main(["client", "key", str(tmp_path / "client.key")]) == 0
    public = capsys.readouterr().out.strip()
    assert public == keys.load(tmp_path / "client.key").public.decode()
    assert main(["client", "add", "anna", "--role", "view", "--key", public], client.connect) == 0
    assert "anna" == tomllib.loads(capsys.readouterr().out)["client"]["name"]
    assert main(["client", "add", "anna", "--role", "deploy", "--key", public], client.connect) == 0
    assert AccessRole.DEPLOY is access_of(client, "anna").role


def test_a_change_of_a_present_client_says_what_has_changed(client, capsys):
    anna = ["client", "add", "anna", "--stack=shop", f"--key={keys.generate().public.decode()}"]
    assert main(anna, client.connect) == 0
    capsys.readouterr()
    assert main([*anna, "--allow=bind"], client.connect) == 0
    said = "changed anna, whose key and context stay valid: powers none -> bind\n"
    assert ("", said) == capsys.readouterr()


def test_a_name_has_one_key(client: FakeClient, capsys: Capture) -> None:
    assert main(["client", "add", "anna", "--role=admin"], client.connect) == 0
    assert main(["client", "add", "anna", "--role=admin"], client.connect) == 6
    assert "there is a client anna already" in capsys.readouterr().err


def test_an_admin_always_stays(client: FakeClient, capsys: Capture) -> None:
    assert main(["client", "add", "anna", "--role", "view"], client.connect) == 0
    assert main(["client", "revoke", "boss"], client.connect) == 6
    own = ["client", "add", "boss", "--role", "view", "--key", BOSS.decode()]
    assert main(own, client.connect) == 6
    assert "no admin would be left" in capsys.readouterr().err
    assert AccessRole.ADMIN is access_of(client, "boss").role


def test_revoked_clients_leave_the_list(client: FakeClient, capsys: Capture) -> None:
    for name in ("anna", "bert"):
        assert main(["client", "add", name, "--role", "view"], client.connect) == 0
    assert main(["client", "revoke", "anna", "nobody"], client.connect) == 5
    assert main(["client", "revoke", "anna"], client.connect) == 0
    capsys.readouterr()
    assert main(["client", "ls", "-o", "json"], client.connect) == 0
    rows = json.loads(capsys.readouterr().out)
    assert [("bert", "view"), ("boss", "admin")] == [(row["name"], row["role"]) for row in rows]


def test_commands_for_nodes_leave_clients_alone(client: FakeClient, capsys: Capture) -> None:
    for command in (["rm"], ["rm", "--force"], ["demote"], ["promote"]):
        assert main(["node", *command, "boss"], client.connect) == 5
        assert "there is no node 'boss'" in capsys.readouterr().err
    assert [] == client.proposed


def test_a_refused_change_of_nodes_names_those_that_were_carried_out(capsys: Capture) -> None:
    client = FakeClient(cluster_of("n1", "n2"))
    rows = [
        NewMember(id=node.id, name=node.name, role=MemberRole.MANAGER, public_key=key, address=at)
        for node, key, at in zip(
            client.view.sorted_nodes(), (b"1" * 40, b"2" * 40), ("a:1", "b:1"), strict=True
        )
    ]
    client.view = then(client.view, ImportMembers(members=tuple(rows)))
    assert main(["node", "demote", "--no-wait", "n1", "n2"], client.connect) == 6
    reported = capsys.readouterr().err
    assert "n1: to be worker" in reported
    assert "n2 is the only manager" in reported
