"""`meshswarm node join`: what it says when the managers let a host not in."""

import socket
from contextlib import redirect_stdout

import pytest

from meshswarm.cli.main import main
from meshswarm.cli.nodes import new_node
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.errors import Denied, KeyRefused
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import JoinAnswer, KnownManager, Roster
from meshswarm.node import joining
from meshswarm.node.part_settings import cluster_settings_of
from meshswarm.settings import load_settings


def token_of(name):
    """A join token of a cluster with this manager."""
    key = keys.generate().public
    manager = Peer(name=name, role=PeerRole.MANAGER, public_key=key, address="127.0.0.1:1")
    return TokenContent.new([manager]).line()


def test_a_removed_host_hears_of_its_old_key(tmp_path, capsys, monkeypatch):
    def refuse(*_, **__):
        raise Denied("127.0.0.1:1 lets no new hosts in") from KeyRefused("no connection")

    monkeypatch.setattr(joining, "ask_to_join", refuse)
    join = ["node", "join", token_of("n1"), "--address=10.0.0.2"]
    join += [f"--config={tmp_path}/node.toml"]
    assert main(join) == 4
    assert "old key" not in capsys.readouterr().err
    assert main(join) == 4  # with the key of the first attempt
    assert "still has its old key" in capsys.readouterr().err


def test_a_file_in_place_of_the_settings_folder_is_named(tmp_path, capsys):
    (tmp_path / "file").touch()
    place = [f"--config={tmp_path}/file/node.toml", f"--data-dir={tmp_path}/data", "--no-start"]
    for command in (["cluster", "init"], ["node", "join", token_of("n1")]):
        assert main([*command, "--address=10.0.0.2", *place]) != 0
        assert f"{tmp_path}/file" in capsys.readouterr().err


def test_an_unknown_runtime_is_refused_before_anything_happens(tmp_path, capsys):
    place = [f"--config={tmp_path}/new/node.toml", f"--data-dir={tmp_path}/data", "--no-start"]
    for command in (["cluster", "init"], ["node", "join", token_of("n1")]):
        assert main([*command, "--address=10.0.0.2", "--runtime=podman", *place]) == 2
        assert "'podman' is not `docker` or `process`" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


def test_a_node_without_a_usable_data_directory_leaves_no_files(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    place = [f"--config={tmp_path}/new/node.toml", f"--data-dir={tmp_path}/file/data", "--no-start"]
    assert main(["cluster", "init", "--address=10.0.0.2", *place]) == 1
    assert [] == list((tmp_path / "new").iterdir())

    manager = KnownManager(name="n1", public_key=keys.generate().public, address="127.0.0.1:1")
    roster = Roster(role=NodeRole.WORKER, managers=(manager,))
    answer = JoinAnswer(cluster_id="c", cluster_name="shop", roster=roster)
    monkeypatch.setattr(joining, "ask_to_join", lambda *_, **__: answer)
    assert main(["node", "join", token_of("n1"), "--address=10.0.0.2", *place]) == 1
    assert ["node.key"] == [file.name for file in (tmp_path / "new").iterdir()]


def test_a_context_that_commands_do_not_find_is_named(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    init = ["cluster", "init", "--address=10.0.0.2", "--no-start"]
    for folder, is_found in (("elsewhere", False), ("meshswarm", True)):
        place = [f"--config={folder}/node.toml", f"--data-dir={folder}/data"]
        assert main([*init, *place]) == 0
        reported = (
            f"meshswarm context use {tmp_path}/{folder}/client.toml" in capsys.readouterr().err
        )
        assert reported is not is_found


def test_a_taken_port_is_noticed_before_anything_happens(tmp_path, capsys):
    place = [f"--config={tmp_path}/new/node.toml", f"--data-dir={tmp_path}/data"]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"--address=127.0.0.1:{taken.getsockname()[1]}"
        assert main(["cluster", "init", address, *place]) == 6
        assert main(["node", "join", token_of("n1"), address, *place]) == 6
    assert 2 == capsys.readouterr().err.count("is taken by another process")
    assert not list(tmp_path.glob("*/node.toml"))


def test_the_first_tokens_reach_a_file_before_the_node_runs(tmp_path, monkeypatch):
    printed, seen = tmp_path / "printed", []
    monkeypatch.setattr(new_node, "_tell_context", lambda _: seen.append(printed.read_text()))
    place = [f"--config={tmp_path}/node.toml", f"--data-dir={tmp_path}/data", "--no-start"]
    with printed.open("w") as file, redirect_stdout(file):
        assert main(["cluster", "init", "--address=127.0.0.1", *place]) == 0
    assert [text.count("meshswarm node join msj1-") for text in seen] == [2]


INIT = "cluster init --address=10.0.0.2 --no-start -c {0}/n1.toml --data-dir={0}/data"


@pytest.mark.parametrize(
    ("command", "is_protected"),
    [
        (INIT, True),
        (f"{INIT} --no-standby", False),
        ("config init --node=n1=10.0.0.2:4747 --out={0}", True),
    ],
)
def test_each_way_to_found_a_cluster_turns_standbys_on(tmp_path, command, is_protected):
    assert main(command.format(tmp_path).split()) == 0
    settings = load_settings(tmp_path / "n1.toml", {})
    assert is_protected == cluster_settings_of(settings).standby_by_default
