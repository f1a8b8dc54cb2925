"""What an agent sees at a path of its host."""

import os

from meshswarm.features.host_paths.agent import look_at
from meshswarm.model.host_data import Content


def test_each_kind_of_content_is_told_apart(tmp_path):
    for folder in ("empty", "new-disk/lost+found", "db/base"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "acme.json").touch()
    (tmp_path / "dump").write_text("rows")
    (tmp_path / "link").symlink_to("db")
    os.mkfifo(tmp_path / "pipe")
    expected = {
        Content.NOTHING: ["absent", "dump/below"],
        Content.EMPTY: ["empty", "new-disk", "acme.json"],
        Content.DATA: ["db", "dump", "link"],
        Content.SPECIAL: ["pipe", "/dev/null"],
    }
    found = {
        name: look_at(tmp_path / name).content for names in expected.values() for name in names
    }
    assert found == {name: content for content, names in expected.items() for name in names}


def test_only_the_same_folder_has_the_same_identity(tmp_path):
    (tmp_path / "db").mkdir()
    (tmp_path / "link").symlink_to("db")
    db, link, other = (look_at(tmp_path / name).identity for name in ("db", "link", "."))
    assert db == link != other
