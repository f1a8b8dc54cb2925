"""The cache of generated methods saves compiling, and never changes what the code does."""

import os
import subprocess
import sys
from importlib.util import cache_from_source
from pathlib import Path

import pytest
from attrs import make_class

from meshswarm.formats import generated_code
from meshswarm.formats.generated_code import CodeCache, cached_methods


@pytest.fixture(autouse=True)
def compiled(monkeypatch):
    """Return the sources that were really compiled."""
    sources = []

    def noting(source, *arguments):
        sources.append(source)
        return compile(source, *arguments)

    monkeypatch.setattr(generated_code, "compile", noting, raising=False)
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    return sources


def evaluate(file, source):
    cache = CodeCache(file)
    code = cache.compile(source, "test", "eval")
    cache.save()
    return eval(code)


def test_attrs_compiles_a_class_again_only_if_it_has_changed(tmp_path, monkeypatch, compiled):
    monkeypatch.setattr(generated_code, "__file__", str(tmp_path / "module.py"))
    Path(cache_from_source(generated_code.__file__)).parent.mkdir(parents=True)
    for field, is_new in (("x", True), ("x", False), ("y", True), ("x", False)):
        compiled.clear()
        with cached_methods():
            assert f"Point({field}=1)" == repr(make_class("Point", [field])(1))
        assert is_new == bool(compiled)
    make_class("Outside", ["z"])
    assert [] == compiled


@pytest.mark.slow
def test_the_next_process_finds_all_methods_in_the_cache(tmp_path):
    program = (
        "import sys; from meshswarm.cli.main import main;"
        "sys.dont_write_bytecode, sys.pycache_prefix = False, sys.argv[1]; main(['ps', '--help'])"
    )
    folder = tmp_path.joinpath(*Path(generated_code.__file__).parent.parts[1:])
    contents = []
    for seed in "12":
        variables = {**os.environ, "PYTHONHASHSEED": seed}
        subprocess.check_output([sys.executable, "-c", program, tmp_path], env=variables)
        contents.append(next(folder.glob("*.methods")).read_bytes())
    assert 1 == len(set(contents))


@pytest.mark.parametrize(
    "damage", [lambda _: b"", lambda data: data[:-9], lambda data: data.replace(b"good", b"evil")]
)
def test_a_damaged_file_is_replaced(tmp_path, compiled, damage):
    file = tmp_path / "cache"
    evaluate(file, "'good'")
    file.write_bytes(damage(file.read_bytes()))
    assert ["good", "good"] == [evaluate(file, "'good'") for _ in range(2)]
    assert 2 == len(compiled)


def test_a_file_that_cannot_be_written_leaves_nothing_behind(tmp_path):
    (tmp_path / "folder").mkdir()
    assert 1 == evaluate(tmp_path / "folder", "1") == evaluate(tmp_path / "no" / "cache", "1")
    assert [tmp_path / "folder"] == list(tmp_path.iterdir())


def test_nothing_is_written_if_python_writes_no_bytecode(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    evaluate(tmp_path / "cache", "1")
    assert [] == list(tmp_path.iterdir())


def test_a_full_cache_keeps_the_entries_of_the_last_command(tmp_path, monkeypatch, compiled):
    monkeypatch.setattr(generated_code, "MAX_ENTRIES", 2)
    for source in "121331":
        evaluate(tmp_path / "cache", source)
    assert list("1231") == compiled
