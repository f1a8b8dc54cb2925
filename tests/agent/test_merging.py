"""A merge of two parts of a volume loses no file, and changes none that tasks may be using."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from meshswarm.agent.volumes.merging import merge


def write(folder, **files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def files_in(folder):
    found = (path for path in folder.rglob("*") if path.is_file() and not path.is_symlink())
    return {str(path.relative_to(folder)): path.read_text() for path in found}


@pytest.fixture
def here(tmp_path):
    (tmp_path / "here").mkdir()
    return tmp_path / "here"


@pytest.fixture
def part(tmp_path):
    (tmp_path / "part").mkdir()
    return tmp_path / "part"


def merged(here, part):
    """Merge a copy of the part, as each attempt of a move does."""
    copy = part.with_name("copy")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(part, copy, symlinks=True)
    return merge(here, copy, "b", lambda size_bytes: None)


def test_both_versions_of_a_file_are_kept_and_a_repetition_adds_nothing(here, part):
    write(here, **{"up/1.jpg": "one", "up/same.jpg": "same", "up/me.jpg": "old", "x": "file"})
    write(part, **{"up/2.jpg": "two", "up/same.jpg": "same", "up/me.jpg": "new", "x/y": "deep"})
    write(part, **{"new/a/b": "tree"})
    before = files_in(here)
    result = merged(here, part)
    assert (result.renamed, result.examples) == (2, ["up/me.from-b.jpg", "x.from-b"])
    added = {"up/2.jpg": "two", "up/me.from-b.jpg": "new", "x.from-b/y": "deep", "new/a/b": "tree"}
    assert files_in(here) == before | added
    shutil.rmtree(part / "x")
    merged(here, part)
    assert files_in(here) == before | added


def test_a_taken_or_overlong_substitute_gives_way_to_another_name(here, part):
    long = "n" * 255
    write(here, **{"a.txt": "1", "a.from-b.txt": "2", long: "3"})
    write(part, **{"a.txt": "4", long: "5"})
    merged(here, part)
    assert sorted(files_in(here).values()) == ["1", "2", "3", "4", "5"]
    assert (here / "a.from-b-2.txt").read_text() == "4"


def test_no_link_is_followed_and_modes_and_times_stay(here, part, tmp_path):
    write(tmp_path, **{"outside/secret": "host"})
    (here / "up").symlink_to(tmp_path / "outside")
    (here / "secret").symlink_to(tmp_path / "outside/secret")
    write(part, **{"up/photo": "photo"}, secret="host")
    (part / "up/photo").chmod(0o640)
    os.utime(part / "up/photo", (5, 5))
    (part / "link").symlink_to("up/photo")
    merged(here, part)
    assert files_in(tmp_path / "outside") == {"secret": "host"}
    assert files_in(here) == {"up.from-b/photo": "photo", "secret.from-b": "host"}
    facts = (here / "up.from-b/photo").stat()
    assert (facts.st_mode & 0o777, facts.st_mtime) == (0o640, 5)
    assert str((here / "link").readlink()) == "up/photo"


def test_the_journal_of_sqlite_stays_with_its_own_database(here, part):
    def rows(path):
        with closing(sqlite3.connect(path)) as connection:
            return connection.execute("select x from t").fetchall()

    with closing(sqlite3.connect(part / "app.db", autocommit=True)) as theirs:
        theirs.executescript("pragma journal_mode=wal; create table t (x); pragma wal_checkpoint")
        shutil.copy(part / "app.db", here / "app.db")
        theirs.execute("insert into t values ('only in the journal')")
        merged(here, part)
    assert rows(here / "app.db") == []
    assert rows(here / "app.from-b.db") == [("only in the journal",)]
