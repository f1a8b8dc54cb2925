"""How `exec`, `run` and `port-forward` read their words, and the options of all commands."""

import json
import socket

import pytest

from meshswarm import __version__
from meshswarm.cli.main import main
from meshswarm.model.pipe import PipeKind, PipeRequest, WindowSize
from tests.cli.tasks.test_pipes import Far

INPUT = {"has_input": True}


@pytest.fixture
def far(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MINE", "a=b")
    return Far()


@pytest.mark.parametrize(
    ("line", "command", "fields"),
    [
        ("exec shop_web ls -l", "ls -l", {}),
        ("exec shop_web ls -- -l", "ls -l", {}),
        ("exec shop_web cat -i", "cat", INPUT),
        ("exec shop_web top --tty", "top", {"window": WindowSize()}),
        ("exec shop_web -- rm -i -- a", "rm -i -- a", {}),
        ("exec -T shop_web df -h", "df -h", INPUT),
        ("exec web df -h", "df -h", INPUT),
        ("exec web git log -- a --context b", "git log -- a --context b", INPUT),
        (
            "exec -iu root web -w/tmp id -u",
            "id -u",
            INPUT | {"user": "root", "working_dir": "/tmp"},
        ),
        (
            "exec -e A=1 --env MINE -e NOT_SET shop_web env",
            "env",
            {"variables": ("A=1", "MINE=a=b")},
        ),
        ("run --rm shop_web rm -i a", "rm -i a", INPUT),
        ("run --entrypoint sh web", "", INPUT | {"entrypoint": ("sh",)}),
    ],
)
def test_the_words_after_the_service_are_the_command(far, line, command, fields):
    assert 0 == main(line.split(), far.client.connect)
    kind = PipeKind.RUN if line.startswith("exec") else PipeKind.ONE_OFF
    assert PipeRequest(kind=kind, argv=tuple(command.split()), **fields) == far.requests[0][1]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("exec -tT web ls", "does not go with -T"),
        ("exec -w tmp web ls", "must begin with /"),
        ("run -e =1 web ls", "needs a name"),
        ("run --entrypoint= web", "needs a command"),
        ("port-forward web 0", "not a TCP port"),
        ("port-forward web 70000:80", "not a TCP port"),
        ("port-forward web 53/udp", "not a TCP port"),
        ("port-forward web 80 --address=", "not an IP address"),
    ],
)
def test_wrong_words_are_refused(far, capsys, line, said):
    assert 2 == main(line.split(), far.client.connect)
    assert said in capsys.readouterr().err


def test_a_local_port_that_is_taken_is_refused_with_a_way_out(far, capsys):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert 6 == main(["port-forward", "web", f"{port}:80"], far.client.connect)
    assert "`:80` chooses a free local port" in capsys.readouterr().err


@pytest.mark.parametrize("line", ["ps @", "node @ ls", "node ls @", "compose exec @ web ls"])
def test_the_context_may_follow_the_command(far, tmp_path, line):
    file, used = tmp_path / "other.toml", []
    file.touch()

    def connect(named):
        used.append(named)
        return far.client.connect(named)

    assert 0 == main(line.replace("@", f"--context {file}").split(), connect)
    assert [file] == used


def test_single_results_are_json_on_request(far, capsys):
    for line in ("-o json version", "version -o json"):
        assert 0 == main(line.split())
        assert {"version": __version__} == json.loads(capsys.readouterr().out)
    assert 0 == main(["client", "key", "-o", "json"])
    assert 40 == len(json.loads(capsys.readouterr().out)["public_key"])
