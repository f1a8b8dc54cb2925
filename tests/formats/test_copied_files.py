"""`cp` copies links as links, and writes through none."""

import io
import tarfile
from pathlib import Path
from tarfile import CHRTYPE, DIRTYPE, FIFOTYPE, LNKTYPE, REGTYPE, SYMTYPE

import pytest

from meshswarm.formats.copied_files import extract


def unpacked(folder, *members):
    """Unpack members `(name, type, link)`, and return the names that were left out."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, kind, link in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, str(link)
            archive.addfile(member)
    with tarfile.open(fileobj=io.BytesIO(packed.getvalue()), mode="r|") as archive:
        return [member.name for member in archive if not extract(archive, member, folder)]


def test_links_and_pipes_arrive_also_over_an_earlier_copy(tmp_path):
    members = [
        ("a", DIRTYPE, ""),
        ("a/modules", SYMTYPE, "/usr/lib/modules"),
        ("a/same", LNKTYPE, "a/modules"),
        ("a/up", SYMTYPE, "../../b"),
        ("a/pipe", FIFOTYPE, ""),
        ("a/null", CHRTYPE, ""),
        ("a/z", REGTYPE, ""),
        ("a/hard", LNKTYPE, "a/z"),
    ]
    for _ in range(2):
        assert ["a/null"] == unpacked(tmp_path, *members)
    top = tmp_path / "a"
    links = [str((top / name).readlink()) for name in ("modules", "same", "up")]
    assert ["/usr/lib/modules", "/usr/lib/modules", "../../b"] == links
    assert (top / "pipe").is_fifo()
    assert (top / "hard").samefile(top / "z")


@pytest.mark.parametrize(
    "last", [("a/new", REGTYPE, ""), ("a/own", SYMTYPE, "x"), ("b", LNKTYPE, "a/own")]
)
def test_nothing_is_reached_through_a_link(tmp_path, last):
    (tmp_path / "own").write_text("mine")
    (tmp_path / "to").mkdir()
    with pytest.raises(tarfile.TarError, match="outside"):
        unpacked(tmp_path / "to", ("a", SYMTYPE, tmp_path), last)
    assert {"own", "to"} == {path.name for path in tmp_path.iterdir()}
    assert "mine" == (tmp_path / "own").read_text()


def test_a_file_replaces_a_link_and_not_its_target(tmp_path: Path):
    (tmp_path / "own").write_text("mine")
    unpacked(tmp_path, ("a", SYMTYPE, "own"), ("a", REGTYPE, ""))
    assert ["", "mine"] == [(tmp_path / name).read_text() for name in ("a", "own")]


@pytest.mark.parametrize(("sent", "kept"), [(0o6777, 0o755), (0o477, 0o644), (0o100, 0o700)])
def test_a_file_keeps_its_time_and_a_safe_mode(tmp_path, sent, kept):
    packed, member = io.BytesIO(), tarfile.TarInfo("new/file")
    member.mode, member.mtime, member.size, member.uid = sent, 1_000, 3, 4_321
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(member, io.BytesIO(b"abc"))
    with tarfile.open(fileobj=io.BytesIO(packed.getvalue()), mode="r|") as archive:
        assert extract(archive, archive.next(), tmp_path)
    found = (tmp_path / "new/file").stat()
    assert (kept, 1_000) == (found.st_mode & 0o7777, found.st_mtime)
    assert tmp_path.stat().st_uid == found.st_uid
    assert b"abc" == (tmp_path / "new/file").read_bytes()


def test_a_private_folder_stays_private_and_a_present_one_keeps_its_mode(tmp_path):
    (tmp_path / "present").mkdir()
    (tmp_path / "present").chmod(0o775)
    for name in ("new", "present"):
        member = tarfile.TarInfo(name)
        member.type, member.mode = DIRTYPE, 0o500
        assert extract(None, member, tmp_path)
    assert [0o700, 0o775] == [path.stat().st_mode & 0o777 for path in sorted(tmp_path.iterdir())]
