"""The node learns from the init system whether its host shuts down, and fits into its unit."""

import os
import pwd
import resource
import signal
from pathlib import Path

import pytest

from meshswarm.agent import init_system
from meshswarm.cli.configs.commands import example_text
from meshswarm.cluster.outbound import command
from meshswarm.node import lifecycle, role, systemd
from meshswarm.settings import LivenessSection


def unit() -> dict[str, str]:
    lines = example_text("meshswarm.service").splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


@pytest.mark.parametrize(
    ("programs", "expected"),
    [
        ({"systemctl": "echo stopping; exit 1"}, True),
        ({"systemctl": "echo running", "runlevel": "echo N 5"}, False),
        ({"systemctl": "echo degraded; exit 1"}, False),
        ({"systemctl": "echo offline; exit 1", "runlevel": "echo 3 6"}, True),
        ({"runlevel": "echo 2 0"}, True),
        ({"runlevel": "exit 1"}, False),
        ({}, False),
    ],
)
def test_a_shutdown_is_told_from_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, programs: dict[str, str], *, expected: bool
) -> None:
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(init_system, "ASK_S", 60.0)
    assert expected == init_system.host_shuts_down()


def test_the_log_says_if_the_init_system_is_too_busy_to_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "systemctl").write_text("#!/bin/sh\nwhile :; do :; done\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(init_system, "ASK_S", 0.01)
    assert not init_system.host_shuts_down()
    assert "systemctl did not say within 0.01 s whether the host shuts down" in caplog.text


def test_the_unit_outwaits_a_shutdown_and_stops_before_the_engine() -> None:
    asking_s = 2 * init_system.ASK_S + role.ANSWER_S + lifecycle.ANNOUNCE_S
    assert asking_s + role.HAND_OVER_S + lifecycle.HAND_OVER_S < role.SPARE_S
    assert LivenessSection().shutdown_ms / 1_000 + role.SPARE_S < int(unit()["TimeoutStopSec"])
    assert {"docker.service", "containerd.service"} <= set(unit()["After"].split())


def test_the_sandbox_has_only_lines_that_restores_and_plain_processes_can_bear() -> None:
    prefixes = ("Protect", "Restrict", "Private", "SystemCall", "Lock", "Memory", "ReadOnly")
    found = {key for key in unit() if key.startswith(prefixes)}
    assert {"ProtectKernelLogs", "ProtectKernelModules"} == found


def test_the_time_is_left_to_the_journal_only_if_stderr_leads_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stderr = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stderr.st_dev}:{stderr.st_ino}")
    assert systemd.logs_to_journal()
    monkeypatch.setenv("JOURNAL_STREAM", f"{stderr.st_dev}:{stderr.st_ino + 1}")
    assert not systemd.logs_to_journal()


@pytest.mark.parametrize("given", [None, "/srv/ops"])
async def test_an_admin_s_command_has_a_home_though_the_unit_sets_none(
    monkeypatch: pytest.MonkeyPatch, given: str | None
) -> None:
    monkeypatch.setenv("HOME", given or "")
    if given is None:
        monkeypatch.delenv("HOME")
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    lifecycle._prepare_process()
    assert "" == await command.run(["printenv", "HOME"], b"", output=(printed := bytearray()))
    assert (given or pwd.getpwuid(os.geteuid()).pw_dir) == printed.decode().strip()
