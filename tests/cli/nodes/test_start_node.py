"""The unit that `cluster init` and `node join` install."""

import subprocess
import sys

import pytest

from meshswarm.cli.nodes import new_node


@pytest.mark.parametrize(
    ("prefix", "program"),
    [
        ("/home/my env", '"/home/my env/bin/python" -P -m meshswarm'),
        ("/opt/meshswarm/releases/0.4.0-a-py3.13", "/opt/meshswarm/current/bin/meshswarm"),
    ],
)
def test_the_unit_starts_a_program_and_the_user_hears_of_the_wait(
    prefix, program, tmp_path, monkeypatch, capsys
):
    said = []
    monkeypatch.setattr(sys, "argv", ["/tree/meshswarm/__main__.py"])
    monkeypatch.setattr(sys, "prefix", prefix)
    monkeypatch.setattr(sys, "executable", f"{prefix}/bin/python")
    monkeypatch.setattr(new_node, "SYSTEMD", tmp_path)
    monkeypatch.setattr(new_node, "UNIT", tmp_path / "meshswarm.service")
    monkeypatch.setattr(new_node.os, "geteuid", lambda: 0)
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: said.append(capsys.readouterr().err))
    new_node.start_here(tmp_path / "node.toml", no_start=False)
    assert f"\nExecStart={program} node start --config " in new_node.UNIT.read_text()
    assert "waits for the network and for Docker" in said[0]
