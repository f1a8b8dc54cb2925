"""`tools/run.py` installs what a job needs. tests/test_suite.py has the runs of tests."""

import os
import subprocess
import sys
import tomllib
from importlib.metadata import requires

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools import run


def test_the_demo_avoids_a_taken_port_unless_the_user_chose_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(run, "is_free", lambda port: port > 8081)
    for given, expected in (("", "8082"), ("8080", "8080")):
        monkeypatch.setenv("DEMO_PORT", given)
        run.choose_demo_port()
        assert expected == os.environ["DEMO_PORT"]
    assert 1 == capsys.readouterr().err.count("export DEMO_PORT=8082")


def test_the_two_ports_of_the_demo_differ(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "is_free", lambda port: port >= 8090)
    for name in run.DEMO_PORTS:
        monkeypatch.setenv(name, "")
    run.choose_demo_port()
    assert ["8090", "8091"] == [os.environ[name] for name in run.DEMO_PORTS]


def pinned_in(file):
    lines = [line for line in file.read_text().splitlines() if not line.startswith("#")]
    return {canonicalize_name(Requirement(line).name) for line in lines}


def needed_by(*requirements):
    """Return the names of these packages, and of all packages that they need."""
    found, waiting = set(), [Requirement(text) for text in requirements]
    while waiting:
        name = canonicalize_name(waiting.pop().name)
        if name not in found:
            found.add(name)
            needs = map(Requirement, requires(name) or ())
            waiting += [needed for needed in needs if not needed.marker or needed.marker.evaluate()]
    return found


def test_the_demo_pins_no_tool_and_every_needed_package_is_pinned():
    project = tomllib.loads((run.ROOT / "pyproject.toml").read_text())["project"]
    on_hosts = (*project["dependencies"], *project["optional-dependencies"]["dns"])
    demo = needed_by(*on_hosts, "hatchling", "editables")
    tools = needed_by(*project["optional-dependencies"]["dev"]) - demo
    assert set() == demo - pinned_in(run.PINS)
    assert set() == tools - pinned_in(run.DEV_PINS)
    assert set() == pinned_in(run.PINS) & pinned_in(run.DEV_PINS)


def test_the_tools_are_installed_by_the_first_job_that_is_not_the_demo(tmp_path, monkeypatch):
    installed = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(run, "STAMP", tmp_path / "stamp")
    monkeypatch.setattr(run, "DEV_STAMP", tmp_path / "dev-stamp")
    monkeypatch.setattr(run, "PYTHON", tmp_path)
    monkeypatch.setattr(run, "pip_install", lambda *arguments: installed.append(arguments[1]))
    monkeypatch.setattr(run, "compile_sources", lambda *_: None)
    monkeypatch.setattr(run.signal, "signal", lambda *_: None)
    monkeypatch.setattr(run, "demo", lambda _: 0)
    monkeypatch.setattr(run, "JOBS", {"demo": run.demo, "check": lambda _: 0})
    assert 0 == run.main([])
    assert [str(run.PINS), "--no-build-isolation"] == installed
    assert [0, 0, 0] == [run.main([job]) for job in ("check", "check", "demo")]
    assert [str(run.DEV_PINS)] == installed[2:]


@pytest.mark.slow
@pytest.mark.parametrize("options", ["--enable-shared", "--enable-optimizations"])
def test_a_python_without_optimizations_leaves_the_venv_to_the_systems(
    tmp_path, monkeypatch, options
):
    system = tmp_path / "system"
    system.write_text(f'#!/bin/sh\necho "$*" >> {tmp_path}/calls; exec {sys.executable} "$@"')
    system.chmod(0o755)
    monkeypatch.setattr(run, "SYSTEM_PYTHON", system)
    monkeypatch.setattr(run, "VENV", tmp_path / "venv")
    monkeypatch.setattr(run, "PYTHON", tmp_path / "venv/bin/python")
    run.venv.create(run.VENV)
    with monkeypatch.context() as patch:
        patch.setattr(run.sysconfig, "get_config_var", {"CONFIG_ARGS": options}.get)
        run.use_optimized_python()
    assert (options == "--enable-shared") == (tmp_path / "calls").exists()
    prefix = subprocess.check_output([run.PYTHON, "-c", "import sys; print(sys.prefix)"], text=True)
    assert str(run.VENV) == prefix.strip()


def test_an_older_python_starts_the_newer_one_or_says_how_to_get_it(tmp_path):
    older = "import runpy, sys; sys.version_info = (3, 9); del sys.argv[0]; "
    older += "runpy.run_path(sys.argv[0], run_name='__main__')"
    command = [sys.executable, "-c", older, run.__file__, "bench", "a b"]

    def started():
        return subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True)

    refused = started()
    assert (2, True) == (refused.returncode, "`uv python install 3.15`" in refused.stderr)
    (newer := tmp_path / "python3.15").write_text('#!/bin/sh\nprintf "%s\\n" "$@"')
    newer.chmod(0o755)
    assert [run.__file__, "bench", "a b"] == started().stdout.splitlines()
