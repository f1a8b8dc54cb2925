"""The providers for containers and for a cloud keep the contract, against fakes of their tools."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshswarm.cli.main import main
from meshswarm.cli.pools.providers import request_in
from meshswarm.errors import Invalid
from tests.support.builders import view
from tests.support.fake_cluster import FakeClient

FAKE = """
import json, os, pathlib, sys
file = pathlib.Path(sys.argv[0]).with_name("hosts.json")
hosts, words = json.loads(file.read_text()), [word for word in sys.argv[1:] if word != "server"]
def option(name):
    found = [word.partition("=")[2] for word in words if word.startswith(name + "=")]
    return found[0] if found else words[words.index(name) + 1]
if words[0] == "create":
    if option("--name") in hosts:
        sys.exit("the name is taken")
    secret = os.environ.get("JOIN_TOKEN") or sys.stdin.read()
    hosts[option("--name")] = {"label": option("--label"), "words": words, "secret": secret}
elif words[0] in ("rm", "delete"):
    del hosts[words[-1]]
elif words[0] == "ps":
    print(*(name for name in hosts if "label=" + hosts[name]["label"] == option("--filter")))
elif words[0] == "list":
    print(json.dumps([{"name": n} for n in hosts if hosts[n]["label"] == option("--selector")]))
file.write_text(json.dumps(hosts))
"""

PROVIDERS = {
    "docker": ("-m", "meshswarm", "node", "provider", "docker", "--image", "node:1"),
    "hcloud": (str(Path(__file__).parents[2] / "config" / "provider-hcloud.py"), "--type", "small"),
}


@pytest.mark.parametrize("tool", PROVIDERS)
def test_calls_can_be_repeated_and_touch_only_the_pools_own_hosts(tmp_path, tool):
    (fake := tmp_path / tool).write_text(f"#!{sys.executable} -S{FAKE}")
    fake.chmod(0o755)
    (file := tmp_path / "hosts.json").write_text('{"db": {"label": "other"}}')

    def call(verb, node="p-a"):
        request = {"cluster": "c", "pool": "p", "node": node, "token": "sesame", "runtimes": []}
        return subprocess.run(
            [sys.executable, *PROVIDERS[tool], verb],
            input=json.dumps(request),
            env=os.environ | {"PATH": str(tmp_path)},  # so that the real tool is never found
            capture_output=True,
            text=True,
            check=False,
        )

    assert [0, 0] == [call("add").returncode for _ in range(2)]
    assert {"nodes": ["p-a"]} == json.loads(call("list").stdout)
    made = json.loads(file.read_text())["p-a"]
    assert "sesame" in made["secret"]
    assert "sesame" not in " ".join(made["words"])
    refused = call("add", "db")
    assert 1 == refused.returncode
    assert refused.stderr.endswith("the name is taken\n")
    assert [0, 0, 0] == [call("remove", name).returncode for name in ("p-a", "p-a", "db")]
    assert ["db"] == list(json.loads(file.read_text()))


@pytest.mark.parametrize(
    "data",
    [b"", b"[]", b'{"cluster": "c", "pool": "p"}', b'{"cluster":"c","pool":"p","node":".."}'],
)
def test_a_request_without_a_valid_name_is_refused(data):
    with pytest.raises(Invalid):
        request_in(data, "remove")


def test_options_that_are_left_out_keep_their_values(capsys):
    client = FakeClient(view())

    def autoscale(*arguments):
        return main(["node", "autoscale", *arguments], client.connect)

    assert 0 != autoscale("p", "--max", "2")
    assert "a new pool needs --provider, --cpus, --memory" in capsys.readouterr().err
    offer = ("--cpus", "4", "--memory", "8G", "--platform", "linux/aarch64", "--device", "gpu=2")
    assert 0 == autoscale("p", "--provider", "/bin/p 'a b'", "--max", "2", *offer)
    assert 0 == autoscale("p", "--remove-down", "never")
    assert 0 == autoscale("p", "--idle", "1m")
    capsys.readouterr()
    assert 0 == autoscale("-o", "json")
    (row,) = json.loads(capsys.readouterr().out)
    wanted = {"provider": "/bin/p 'a b'", "max": 2, "idle_s": 60, "platform": "linux/arm64"}
    assert (wanted | {"devices": {"gpu": 2}, "remove_down_s": None}).items() <= row.items()
    assert 0 == autoscale("p", "--rm")
    assert 0 != autoscale("p")
