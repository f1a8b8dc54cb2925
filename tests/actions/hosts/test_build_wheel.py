"""The wheel of the running build, and the wheels that it needs on other hosts."""

import io
import zipfile
from importlib import metadata

import pytest
from attrs import evolve

import meshswarm
from meshswarm.actions.hosts.build import Archives, needed_on, pip_target, this_build, wheel_of
from meshswarm.errors import MeshswarmError
from tests.support.planned_hosts import EMPTY


def test_a_build_keeps_its_id_when_it_is_installed_until_a_file_changes(tmp_path, monkeypatch):
    build = this_build()
    name, content = wheel_of(build)
    zipfile.ZipFile(io.BytesIO(content)).extractall(tmp_path)
    installed = metadata.Distribution.at(next(tmp_path.glob("*.dist-info")))
    monkeypatch.setattr(meshswarm, "__file__", str(tmp_path / "meshswarm" / "__init__.py"))
    monkeypatch.setattr(metadata, "requires", lambda _: installed.requires)

    assert (build, True) == (this_build(), build.id in name)
    wanted = {"examples/meshswarm.service", "api/dashboard/static/dashboard.js", "docs/hosts.md"}
    assert {f"meshswarm/{file}" for file in wanted} <= set(map(str, installed.files))
    (tmp_path / "meshswarm" / "docs" / "hosts.md").write_text("changed")
    assert build.id != this_build().id


def test_hosts_get_the_extra_for_dns_from_a_laptop_that_lacks_it(tmp_path, monkeypatch):
    (package := tmp_path / "meshswarm" / "examples").mkdir(parents=True)
    listed = ["attrs>=24", "octodns>=1; extra == 'dns'", 'pytest; extra == "dev"']
    monkeypatch.setattr(meshswarm, "__file__", str(package.parent / "__init__.py"))
    monkeypatch.setattr(metadata, "requires", lambda _: listed)
    build = this_build()
    assert ("attrs>=24", "octodns>=1") == build.requires

    only_attrs = {"attrs": ("24.1", [])}.get
    needed = needed_on(EMPTY, build.requires, pin=True, installed=only_attrs)
    assert ["attrs==24.1", "octodns>=1", "pip"] == needed


def test_requirements_follow_the_hosts_python_and_this_machines_versions():
    below = ["backport>=1; python_version < '3.13'", "mac; sys_platform == 'darwin'"]
    here = {
        "top": ("2.0", [*below, "fast; extra == 'fast'", "docs; extra == 'docs'"]),
        "fast": ("3.0", ["top"]),
        "pip": ("23.0", []),
    }

    def needed(*, pin):
        return needed_on(EMPTY, ["Top[fast]>=1", "pip"], pin=pin, installed=here.get)

    assert ["fast==3.0", "pip", "top==2.0"] == needed(pin=True)
    assert "top>=1" in needed(pin=False)


def test_no_wheel_needs_a_newer_glibc_than_the_host_has():
    options = pip_target(evolve(EMPTY, glibc="2.34", machine="aarch64"))
    assert "--platform=manylinux_2_34_aarch64" in options
    assert not any("2_35" in option or "x86" in option for option in options)


@pytest.mark.slow
def test_a_wheel_that_the_folder_lacks_is_named(tmp_path):
    build = evolve(this_build(), files={}, requires=("meshswarm-absent",))
    with pytest.raises(MeshswarmError, match=r"(?s)Python 3\.15 on x86_64.*meshswarm-absent"):
        Archives(build, tmp_path).of_wheels(EMPTY)
