"""The wheel of the running build, and the wheels that it needs on other hosts."""

import io
import zipfile
from importlib import metadata

import pytest
from attrs import evolve

import meshswarm
from meshswarm.actions.hosts.build import Wheels, needed_on, pip_target, this_build, wheel_of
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

    def needed(python, *, pin=True):
        host = evolve(EMPTY, python_version=python)
        return needed_on(host, ["Top[fast]>=1", "pip"], pin=pin, installed=here.get)

    assert ["backport>=1", "fast==3.0", "pip", "top==2.0"] == needed("3.11")
    assert ["fast==3.0", "pip", "top==2.0"] == needed("3.14")
    assert "top>=1" in needed("3.14", pin=False)


def test_a_version_that_the_hosts_python_cannot_take_is_left_to_pip(tmp_path, monkeypatch):
    for name, more in {
        "modern": "Requires-Python: >=3.12\nRequires-Dist: modern-core==9.0",
        "modern_core": "",
        "modest": "Requires-Python: >=3.9",
    }.items():
        (folder := tmp_path / f"{name}-9.0.dist-info").mkdir()
        (folder / "METADATA").write_text(f"Name: {name}\nVersion: 9.0\n{more}\n")
    monkeypatch.syspath_prepend(tmp_path)

    def needed(python):
        return needed_on(evolve(EMPTY, python_version=python), ["modern>=7", "modest"], pin=True)

    assert ["modern-core", "modern>=7", "modest==9.0", "pip"] == needed("3.11")
    assert ["modern-core==9.0", "modern==9.0", "modest==9.0", "pip"] == needed("3.12")


def test_no_wheel_needs_a_newer_glibc_than_the_host_has():
    options = pip_target(evolve(EMPTY, glibc="2.34", machine="aarch64"))
    assert "--platform=manylinux_2_34_aarch64" in options
    assert not any("2_35" in one or "x86" in one for one in options)


@pytest.mark.slow
def test_a_wheel_that_the_folder_lacks_is_named(tmp_path):
    build = evolve(this_build(), files={}, requires=("meshswarm-absent",))
    with pytest.raises(MeshswarmError, match=r"(?s)Python 3\.13 on x86_64.*meshswarm-absent"):
        Wheels(build, tmp_path).archive_for(EMPTY)
