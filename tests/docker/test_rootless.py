"""A user's rootless engine is found without a setting."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from meshswarm.actions.doctor import host_checks
from meshswarm.actions.doctor.host_facts import EngineFacts, EngineProblem, HostTools, engine_facts
from meshswarm.agent.runtimes.docker.engine import cli_settings
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from tests.support.fake_engine import FakeEngine


@pytest.fixture(autouse=True)
def _user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cli_settings, "USUAL_SOCKET", f"unix://{tmp_path}/usual.sock")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    for name in ("HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path))


def test_the_node_and_doctor_reach_an_engine_that_starts_later(tmp_path: Path) -> None:
    with closing(Engine("", 1)) as client, FakeEngine(tmp_path / "docker.sock"):
        facts = engine_facts("", os.environ)
        assert (f"unix://{tmp_path}/docker.sock", client.version()) == (
            facts.address,
            facts.version,
        )


def test_the_variable_and_a_usable_engine_of_the_host_come_first(tmp_path: Path) -> None:
    assert cli_settings.default_address() == cli_settings.USUAL_SOCKET
    (unit := tmp_path / cli_settings.ROOTLESS_UNIT).parent.mkdir(parents=True)
    unit.touch()
    assert cli_settings.default_address() == f"unix://{tmp_path}/docker.sock"
    (tmp_path / "usual.sock").touch()
    assert cli_settings.default_address() == cli_settings.USUAL_SOCKET
    assert cli_settings.default_address({"DOCKER_HOST": "unix:///named"}) == "unix:///named"


def test_doctor_starts_the_users_engine_instead_of_the_hosts() -> None:
    facts = EngineFacts(address="unix:///run/user/7/docker.sock", problem=EngineProblem.NO_SOCKET)
    assert "systemctl --user" in str(host_checks._unusable(facts, HostTools()).hint)
