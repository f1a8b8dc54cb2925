"""Folders of a project on a node."""

import io
import tarfile
from pathlib import Path

import pytest

from meshswarm.agent.files import file_store as archive_folders
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.compose.convert.project_files import EntryKind, FolderEntry, archive_of
from meshswarm.model.file import FileForm, FileKind, FileUse


def seen(folder: Path) -> dict[str, object]:
    return {
        str(path.relative_to(folder)): path.readlink() if path.is_symlink() else path.read_bytes()
        for path in folder.rglob("*")
        if path.is_symlink() or path.is_file()
    }


def test_a_folder_comes_out_as_it_went_in_and_replaces_the_one_before(tmp_path: Path) -> None:
    entries = (
        FolderEntry(path="bin", kind=EntryKind.FOLDER),
        FolderEntry(path="bin/run", kind=EntryKind.FILE, is_executable=True),
        FolderEntry(path="log", kind=EntryKind.LINK, leads_to="/dev/stdout"),
        FolderEntry(path="empty", kind=EntryKind.FOLDER),
    )
    place = tmp_path / "0"
    place.mkdir()
    (place / "old").write_text("old")
    archive_folders.replace(place, archive_of(entries, {"bin/run": b"#!/bin/sh"}))
    assert {"bin/run": b"#!/bin/sh", "log": Path("/dev/stdout")} == seen(place)
    assert 0o555 == (place / "bin/run").stat().st_mode & 0o777
    assert (place / "empty").is_dir()
    assert [place] == list(tmp_path.iterdir())


@pytest.mark.parametrize("names", [["../out"], ["/out"], ["link", "link/out"]])
def test_nothing_is_written_outside_of_the_folder(tmp_path: Path, names: list[str]) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name in names:
            member = tarfile.TarInfo(name)
            if name == "link":
                member.type, member.linkname = tarfile.SYMTYPE, str(tmp_path)
            archive.addfile(member)
    (tmp_path / "files").mkdir()
    with pytest.raises((RuntimeFailure, FileExistsError)):
        archive_folders.replace(tmp_path / "files" / "0", packed.getvalue())
    assert not (tmp_path / "out").exists()


def test_pieces_are_joined_under_the_number_of_the_first() -> None:
    def use(form: FileForm) -> FileUse:
        return FileUse(kind=FileKind.CONFIG, source="c", target="/t", form=form)

    uses = [use(form) for form in (FileForm.FOLDER, FileForm.MORE, FileForm.WHOLE)]
    found = [(n, data) for n, _, data in archive_folders.joined(uses, [b"a", b"b", b"c"])]
    assert [(0, b"ab"), (2, b"c")] == found
