"""Files of the project that services mount travel with it."""

import io
import tarfile

import pytest

from meshswarm.compose.convert.project_files import (
    MAX_ENTRIES,
    MAX_FILE_BYTES,
    EntryKind,
    FolderEntry,
)
from meshswarm.compose.load import load_project
from meshswarm.compose.project import Asked, find
from meshswarm.errors import Invalid
from meshswarm.model.file import FileForm, FileKind, FileUse
from meshswarm.model.volume import UNSENT, Mount, MountKind

NGINX = {"nginx.conf": b"events {}", "html/index.html": b"<h1>", "html/img/a.svg": b"<svg/>"}


def entries(files, path):
    """List the entries of `path` if these are all files below /p."""
    if path in files:
        return (FolderEntry(kind=EntryKind.FILE, size=len(files[path])),)
    below = {name.removeprefix(f"{path}/") for name in files if name.startswith(f"{path}/")}
    folders = {other.rpartition("/")[0] for other in below if "/" in other}
    found = [FolderEntry(path=folder, kind=EntryKind.FOLDER) for folder in folders]
    found += [
        FolderEntry(path=other, kind=EntryKind.FILE, size=len(files[f"{path}/{other}"]))
        for other in below
    ]
    return (FolderEntry(kind=EntryKind.FOLDER), *found) if found else ()


def deployed(volumes, files=NGINX, *, service="", before="", look=None):
    """Deploy a service with these volumes and return the result; `files` are the project's."""
    files = {f"/p/{path}": data for path, data in files.items()}
    lines = "".join(f"      - {volume}\n" for volume in volumes)
    text = (
        f"name: shop\nservices:\n{before}  web:\n    image: nginx\n{service}    volumes:\n{lines}"
    )
    contents = {**files, "/p/compose.yml": text.encode()}
    project = find(Asked(files=("compose.yml",)), here="/p", environment={}, read=contents.get)
    return load_project(project, contents.get, look or (lambda path, limit: entries(files, path)))


def fault(volume, files=NGINX, **more):
    with pytest.raises(Invalid) as reported:
        deployed([volume], files, **more)
    (detail,) = reported.value.details
    return detail


def unpacked(loaded):
    """The files of the one folder that travels."""
    data = b"".join(file.data for file in loaded.files)
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        members = [(member, archive.extractfile(member)) for member in archive]
        return {member.name: content.read() for member, content in members if content}


@pytest.mark.parametrize(
    "volume",
    [
        "./nginx.conf:/etc/nginx/nginx.conf:ro",
        "{type: bind, source: nginx.conf, target: /etc/nginx/nginx.conf, read_only: true}",
    ],
)
def test_a_file_that_is_mounted_read_only_is_delivered_like_a_config(volume):
    loaded = deployed([volume])
    (content,) = loaded.files
    (service,) = loaded.spec.services
    use = FileUse(kind=FileKind.CONFIG, source=content.name, target="/etc/nginx/nginx.conf")
    assert (use,) == service.task.files
    assert () == service.task.mounts
    assert b"events {}" == content.data
    assert (content.name,) == loaded.spec.configs


def test_a_folder_travels_with_all_its_files_at_their_places():
    loaded = deployed(["./html:/srv:ro"])
    (use,) = loaded.spec.services[0].task.files
    assert ("/srv", FileForm.FOLDER) == (use.target, use.form)
    assert {"index.html": b"<h1>", "img/a.svg": b"<svg/>"} == unpacked(loaded)
    (taken,) = loaded.taken
    assert ("html", 2, 10) == (taken.path, taken.files, taken.size)


def test_other_content_is_another_config_content_under_the_same_name():
    changed = {**NGINX, "html/index.html": b"<h2>"}
    (before,), (after,) = (deployed(["./html:/srv:ro"], each).files for each in (NGINX, changed))
    assert before.name == after.name
    assert before.data != after.data
    assert [before] == list(deployed(["./html:/srv:ro"]).files), "the same bytes every time"


def test_what_is_larger_than_a_config_travels_in_pieces():
    files = {f"data/{n}": bytes([n]) * MAX_FILE_BYTES for n in range(3)}
    loaded = deployed(["./data:/data:ro"], files)
    forms = [use.form for use in loaded.spec.services[0].task.files]
    assert [FileForm.FOLDER, FileForm.MORE, FileForm.MORE, FileForm.MORE] == forms
    assert {name.removeprefix("data/"): data for name, data in files.items()} == unpacked(loaded)
    assert all(len(file.data) <= 1_000_000 for file in loaded.files)


def test_two_services_and_two_targets_share_what_travels():
    loaded = deployed(["./html:/a:ro", "./html:/b:ro"])
    assert 1 == len(loaded.files)
    assert ["/a", "/b"] == [use.target for use in loaded.spec.services[0].task.files]


def test_absolute_paths_are_the_hosts_own():
    loaded = deployed(["/etc/hosts:/etc/hosts:ro"])
    mount = Mount(
        kind=MountKind.BIND,
        source="/etc/hosts",
        target="/etc/hosts",
        read_only=True,
        create_host_path=False,
    )
    assert (mount,) == loaded.spec.services[0].task.mounts
    assert () == loaded.files


@pytest.mark.parametrize(
    "files",
    [
        {"d/big": b"x" * (MAX_FILE_BYTES + 1)},
        {f"d/{n}": b"x" * MAX_FILE_BYTES for n in range(17)},
        {f"d/{n}": b"" for n in range(MAX_ENTRIES)},
    ],
    ids=["file", "sum", "number"],
)
@pytest.mark.parametrize(("mode", "kind"), [("ro", MountKind.PROJECT), ("rw", MountKind.VOLUME)])
def test_what_is_too_large_for_configs_is_left_to_the_deploy(files, mode, kind):
    loaded = deployed([f"./d:/d:{mode}"], files)
    (mount,) = loaded.spec.services[0].task.mounts
    assert (kind, "d", UNSENT) == (mount.kind, mount.project_path, mount.content)
    assert () == loaded.files


def test_an_empty_folder_keeps_owner_and_mode_and_gets_nothing_from_the_image():
    empty = (FolderEntry(kind=EntryKind.FOLDER, mode=0o777, owner=(2000, 2001)),)
    loaded = deployed(["./data:/data"], look=lambda *_: empty)
    assert loaded.spec.services[0].task.mounts[0].no_copy
    with tarfile.open(fileobj=io.BytesIO(loaded.files[0].data)) as archive:
        assert [(0o777, 2000, 2001)] == [
            (member.mode, member.uid, member.gid) for member in archive
        ]


def test_a_pipe_is_refused():
    pipe = (FolderEntry(kind=EntryKind.OTHER),)
    assert "neither file nor folder" in fault("./d:/d:ro", look=lambda *_: pipe)


def test_a_missing_file_is_said_by_name_and_line():
    reported = fault("./nginx.cfg:/etc/nginx/nginx.conf:ro")
    assert reported.startswith("compose.yml:6: services.web.volumes[0]: `nginx.cfg` is not in")


@pytest.mark.parametrize("name", ["nginx.conf.d/a.conf", "Caddyfile", ".htaccess.old"])
def test_a_missing_path_with_the_name_of_a_file_is_a_fault(name):
    assert "is not in the project" in fault(f"./{name}:/x:ro")


def test_a_missing_folder_that_is_only_read_is_empty():
    """As with Compose, which makes it. Projects do not keep empty folders in git."""
    loaded = deployed(["./scripts:/scripts:ro"])
    assert [FileForm.FOLDER] == [use.form for use in loaded.spec.services[0].task.files]
    assert {} == unpacked(loaded)
    (warning,) = loaded.warnings
    assert "the folder is not in the project, so the service gets an empty one" in warning


def test_a_folder_that_cannot_be_read_is_a_fault():
    def look(path, limit):
        raise PermissionError(13, "Permission denied", path)

    assert "Permission denied" in fault("./html:/srv:ro", look=look)


def test_a_folder_that_the_service_may_write_becomes_a_volume_filled_with_it():
    loaded = deployed(["./html:/srv"])
    task = loaded.spec.services[0].task
    (volume,), (use,) = task.mounts, task.files
    assert (MountKind.VOLUME, "/srv", True) == (volume.kind, volume.target, volume.no_copy)
    assert volume.source.startswith("shop_html.")
    assert (FileForm.SEED, "/srv") == (use.form, use.target)
    assert {"index.html": b"<h1>", "img/a.svg": b"<svg/>"} == unpacked(loaded)


def test_a_service_that_reads_what_another_writes_has_the_same_volume():
    """As with certbot, which writes what nginx reads."""
    writer = "  certbot:\n    image: certbot\n    volumes: [./html:/out, ./new:/new]\n"
    readers = ["./html:/srv:ro", "./new:/new:ro", "./html/img:/img:ro"]
    loaded = deployed(readers, before=writer)
    written, read = ({mount.target: mount for mount in s.task.mounts} for s in loaded.spec.services)
    assert (written["/out"].source, True) == (read["/srv"].source, read["/srv"].read_only)
    assert (written["/new"].source, True) == (read["/new"].source, read["/new"].read_only)
    assert (written["/out"].source, "img") == (read["/img"].source, read["/img"].subpath)
    assert {"/srv": FileForm.SEED, "/img": FileForm.SEED} == {
        use.target: use.form for use in loaded.spec.services[1].task.files
    }


def test_a_missing_folder_becomes_an_empty_volume():
    loaded = deployed(["./data:/data"])
    (volume,) = loaded.spec.services[0].task.mounts
    assert (MountKind.VOLUME, False) == (volume.kind, volume.no_copy)
    assert ((), ()) == (loaded.files, loaded.taken)


def test_a_single_file_travels_read_only_and_the_author_is_told():
    loaded = deployed(["./nginx.conf:/etc/nginx/nginx.conf"])
    assert [FileForm.WHOLE] == [use.form for use in loaded.spec.services[0].task.files]
    (warning,) = loaded.warnings
    assert "a single file is sent read-only" in warning


@pytest.mark.parametrize(
    ("name", "data"),
    [("rows", b"SQLite format 3\0"), ("app.db", b""), ("db.sqlite3", bytes(MAX_FILE_BYTES + 1))],
    ids=["small", "empty", "large"],
)
def test_a_single_database_file_that_the_service_would_write_is_refused(name, data):
    assert "could not write this database" in fault(f"./{name}:/db", {name: data})
    assert not deployed([f"./{name}:/db:ro"], {name: data}).warnings
    assert deployed(["./zone.db:/zone"], {"zone.db": b"$TTL 60"}).warnings
