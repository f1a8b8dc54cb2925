"""A deploy takes the project's files along."""

import os

import pytest

from meshswarm.actions.stacks.project import find_project, in_words, look, read
from meshswarm.cli.main import main
from meshswarm.compose.convert.project_files import EntryKind, FolderEntry, Taken
from meshswarm.compose.load import load_project
from meshswarm.ids import node_id_of
from meshswarm.mesh import keys
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.file import FileForm
from meshswarm.store.commands import PutStack
from meshswarm.store.topics.members import PutClientKey
from tests.support.fake_cluster import FakeClient, cluster_of, then

TEXT = """
services:
  web:
    image: web:1
    volumes: [./nginx.conf:/etc/nginx/nginx.conf:ro, ./html:/srv:ro]
"""


@pytest.fixture
def client():
    return FakeClient(cluster_of("n1"))


@pytest.fixture
def project(tmp_path, monkeypatch):
    """The folder of a project, and the one that commands are given in."""
    made = tmp_path / "shop"
    (made / "html").mkdir(parents=True)
    (made / "compose.yaml").write_text(TEXT)
    (made / "nginx.conf").write_text("one")
    (made / "html" / "index.html").write_text("<h1>")
    monkeypatch.chdir(made)
    return made


def test_a_deploy_says_what_it_took_along(client, project, capsys):
    assert main(["deploy", "-d"], client.connect) == 0
    assert "sent files of the project: nginx.conf, html (1 file, 4 B)\n" in capsys.readouterr().err


def test_another_content_is_a_change_of_the_service_and_the_same_is_none(client, project, capsys):
    said = []
    for content in ("one", "one", "two"):
        (project / "nginx.conf").write_text(content)
        assert main(["deploy", "-d"], client.connect) == 0
        said.append(capsys.readouterr().out.split()[-1])
    assert said == ["created", "unchanged", "updated"]


@pytest.mark.parametrize(
    ("more", "hidden"),
    [
        ("volumes: ['./html:/srv:ro']}}", "mounted files"),
        ("environment: [A=1]}}", "variables"),
        ("secrets: [key]}}\nsecrets: {key: {file: nginx.conf}}", "secrets"),
        ("user: web}}", ""),
    ],
)
def test_a_viewer_gets_no_plan_that_needs_hidden_values(client, project, capsys, more, hidden):
    (project / "compose.yaml").write_text("services: {web: {image: web, " + more)
    assert main(["deploy", "-d"], client.connect) == 0
    key, access = keys.generate().public, Access(role=AccessRole.VIEW)
    client.view = then(client.view, PutClientKey(name="eve", public_key=key, access=access))
    client.member_id = node_id_of(key)
    is_refused = main(["plan"], client.connect) != 0
    is_told = f"`view` cannot compare the {hidden} of stack shop" in capsys.readouterr().err
    assert is_refused == is_told == bool(hidden)


def test_a_missing_file_is_named_before_anything_is_done(client, project, capsys):
    (project / "nginx.conf").unlink()
    assert main(["deploy", "-d"], client.connect) == 3
    said = capsys.readouterr().err
    assert "compose.yaml:5: services.web.volumes[0]: `nginx.conf` is not in the project" in said
    assert not client.view.configs


def test_a_folder_is_listed_with_what_is_in_it(tmp_path):
    folder = tmp_path / "it"
    (folder / "bin").mkdir(parents=True)
    (folder / "bin" / "run").write_text("run")
    (folder / "bin" / "run").chmod(0o755)
    (folder / "loop").symlink_to("..")
    os.mkfifo(folder / "pipe")
    found = (
        FolderEntry(kind=EntryKind.FOLDER),
        FolderEntry(path="bin", kind=EntryKind.FOLDER),
        FolderEntry(path="bin/run", kind=EntryKind.FILE, size=3, is_executable=True),
        FolderEntry(path="loop", kind=EntryKind.LINK, leads_to=".."),
        FolderEntry(path="pipe", kind=EntryKind.OTHER),
    )
    assert look(str(folder), 10) == found
    assert look(str(folder), 3) == found[:3]
    assert look(str(folder / "nothing"), 10) == ()


def test_sizes_are_told_as_people_write_them():
    taken = [
        Taken(path="a", files=count, size=size, contents=(), form=FileForm.FOLDER)
        for count, size in ((12, 80_400), (1, 2_340_000), (2, 999))
    ]
    assert in_words(taken) == "a (12 files, 78.5 KiB), a (1 file, 2.2 MiB), a (2 files, 999 B)"


DATA = "services: {web: {image: 'web:1', volumes: ['./nginx.conf:/a:ro', './html:/srv', '/x']}}"


def test_an_edit_of_a_writable_folder_is_a_change_for_plan_and_deploy(client, project, capsys):
    (project / "compose.yaml").write_text(DATA)
    assert main(["deploy", "-d"], client.connect) == 0
    for content, code, effect in (("<h1>", 0, "unchanged"), ("two", 10, "updated")):
        (project / "html" / "index.html").write_text(content)
        assert main(["plan", "--exit-code"], client.connect) == code
        assert ("folder html changed" in capsys.readouterr().out) == bool(code)
        assert main(["deploy", "-d"], client.connect) == 0
        assert f"shop_web {effect}" in " ".join(capsys.readouterr().out.split())


def test_a_missing_folder_that_becomes_an_empty_volume_is_said(client, project, capsys):
    (project / "compose.yaml").write_text(DATA.replace("./html", "./consume"))
    assert main(["plan"], client.connect) == 0
    assert "so the service gets an empty volume" in capsys.readouterr().err


def test_a_service_that_has_a_path_of_its_host_keeps_it(client, project, capsys):
    (project / "compose.yaml").write_text(DATA)
    found = find_project(None, None, None, None, None)
    earlier = load_project(found, read).spec  # as a release did whose files did not travel
    client.view = then(client.view, PutStack(spec=earlier))
    mounts = client.view.find_service("shop_web").spec.task.mounts
    assert main(["deploy", "-d"], client.connect) == 0
    assert client.view.find_service("shop_web").spec.task.mounts == mounts[1:]
    assert mounts[1].source == str(project / "html")


@pytest.mark.parametrize("command", [["plan"], ["deploy", "--dry-run"]])
def test_a_plan_names_changed_files_by_their_paths(client, project, capsys, command):
    assert main(["deploy", "-d"], client.connect) == 0
    (project / "nginx.conf").write_text("two")
    (project / "html" / "large.js").write_bytes(bytes(1 << 20))  # takes a second config
    capsys.readouterr()
    main(command, client.connect)
    said = "".join(capsys.readouterr())
    assert "file nginx.conf changed" in said
    assert "folder html changed" in said
    assert "config shop_" not in said
    assert "added" not in said


def test_a_plan_names_added_and_removed_files_by_their_paths(client, project, capsys):
    assert main(["deploy", "-d"], client.connect) == 0
    (project / "nginx.conf").rename(project / "new.conf")
    (project / "compose.yaml").write_text(TEXT.replace("./nginx.conf", "./new.conf"))
    main(["plan"], client.connect)
    assert "  file nginx.conf removed\n  file new.conf added\n" in capsys.readouterr().out
