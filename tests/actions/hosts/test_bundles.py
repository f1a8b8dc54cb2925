"""Hosts get exactly the pinned packages, laid out for their folder."""

import hashlib
import io
import json
import tarfile
import zipfile

import pytest
from attrs import evolve

from meshswarm.actions.hosts.build import PYTHON
from meshswarm.actions.hosts.bundles import Bundle, archive_of, pinned
from meshswarm.actions.hosts.health import MACHINES
from meshswarm.errors import MeshswarmError

PLACEHOLDER = "/the/folder/of/the/build"


def packed(files):
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:zst") as archive:
        for name, (mode, text) in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(text), mode
            archive.addfile(entry, io.BytesIO(text.encode()))
    return content.getvalue()


@pytest.fixture
def bundle(tmp_path):
    """Put a package into the folder, and return the bundle that pins it."""
    files = {"bin/tool": (0o700, f"home={PLACEHOLDER}"), "include/tool.h": (0o600, "")}
    patched = {"prefix_placeholder": PLACEHOLDER, "file_mode": "text", "path_type": "hardlink"}
    paths = {"paths_version": 1, "paths": [{"_path": name, **patched} for name in files]}
    index = {"name": "tool", "version": "1.2", "build": "h0", "build_number": 0}
    info = {"info/paths.json": paths, "info/index.json": index}
    (file := tmp_path / "conda-forge/linux-aarch64/tool-1.2-h0.conda").parent.mkdir(parents=True)
    with zipfile.ZipFile(file, "w") as package:
        package.writestr("pkg-tool-1.2-h0.tar.zst", packed(files))
        described = {name: (0o644, json.dumps(value)) for name, value in info.items()}
        package.writestr("info-tool-1.2-h0.tar.zst", packed(described))
    pin = ("tool-1.2-h0", hashlib.sha256(file.read_bytes()).hexdigest())
    return Bundle(program="tool", machine="aarch64", packages=(pin,))


def test_each_kind_of_host_has_a_python_of_the_wheels_version():
    assert {PYTHON} == {pinned()["python", kind].version.rpartition(".")[0] for kind in MACHINES}


@pytest.mark.parametrize("is_mirror", [False, True])
def test_a_bundle_names_its_folder_on_the_host_and_all_may_run_it(
    bundle, tmp_path, monkeypatch, is_mirror
):
    monkeypatch.setenv("CONDA_CHANNEL_ALIAS", (tmp_path if is_mirror else tmp_path / "no").as_uri())
    content = archive_of(bundle, None if is_mirror else tmp_path)
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        assert f"home={bundle.folder}" == archive.extractfile("./bin/tool").read().decode()
        assert 0o755 == archive.getmember("./bin/tool").mode == archive.getmember(".").mode
        assert "./include" not in archive.getnames()


def test_a_package_with_another_hash_is_refused(bundle, tmp_path):
    other = evolve(bundle, packages=(("tool-1.2-h0", "00" * 32),))
    assert other.folder != bundle.folder
    with pytest.raises(MeshswarmError, match="hash mismatch"):
        archive_of(other, tmp_path)


def test_a_package_that_the_folder_lacks_is_named(bundle, tmp_path):
    with pytest.raises(MeshswarmError, match=r"(?s)tool-1\.2-h0\.conda.*--wheels FOLDER"):
        archive_of(bundle, tmp_path / "empty")
