"""The clone as a cache, and the files that it writes for good, odd and huge commits."""

import errno
import os
import random
import shutil
from pathlib import Path

import pytest

from meshswarm.errors import Invalid, NotFound, Unavailable
from meshswarm.features.git.program import bounded
from meshswarm.features.git.program import clone as clones
from meshswarm.features.git.program.clone import Clone
from meshswarm.model.git import Commit, Login
from tests.support.git_server import git_server

NOISE = random.Random(0).randbytes(300_000)
CRYPT = b"\0GITCRYPT\0"
POINTER = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'a' * 64}\nsize 12\n"


async def written(clone, name="out"):
    await clone.write((await clone.fetch("main")).id, clone.folder.parent / name)
    return clone.folder.parent / name


def files_in(folder):
    return {
        str(path.relative_to(folder)): path.readlink() if path.is_symlink() else path.read_bytes()
        for path in folder.rglob("*")
        if path.is_symlink() or path.is_file()
    }


def stored(server, kind, content):
    return server.git("hash-object", "-w", "--literally", "--stdin", "-t", kind, given=content)


def raw_tree(server, *entries):
    lines = (f"{name}\0".encode() + bytes.fromhex(id_) for name, id_ in entries)
    return stored(server, "tree", b"".join(lines))


def push(server, tree_id, person=b"A <a> 1 +0000", message=b"Odd"):
    text = b"tree %s\nauthor %s\ncommitter %s\n\n%s" % (tree_id.encode(), person, person, message)
    server.force_push(stored(server, "commit", text))


async def test_files_are_the_blobs_despite_attributes_and_settings(
    server, clone, tmp_path, monkeypatch
):
    files = {
        ".gitattributes": b"* text eol=crlf ident filter=mark export-subst\nbig export-ignore\n",
        "a/text": b"$Id$ $Format:%H$\n",
        "a/odd\n\t\udcff name": b"",
        "big": NOISE,
        "link": Path("../nowhere"),
    }
    server.commit({"lfs": POINTER, "module": ("160000", "1" * 40), "key": CRYPT + NOISE})
    await clone.fetch("main")
    hook = clone.folder / "hooks/reference-transaction"
    hook.parent.mkdir()
    hook.write_text(f"#!/bin/sh\ntouch {tmp_path}/ran\n")
    hook.chmod(0o755)
    with (clone.folder / "config").open("a") as config:
        config.write(f'[filter "mark"]\nsmudge = {hook}\n')
    (tmp_path / ".gitconfig").write_text("[git fails if it reads this")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / ".gitconfig"))
    server.commit(files)
    links = {"lfs": Path("(git-lfs)"), "module": Path("(submodule)"), "key": Path("(git-crypt)")}
    assert files_in(await written(clone)) == files | links
    assert hook.exists()
    assert not (tmp_path / "ran").exists()


async def test_modes_ignore_the_umask_and_files_are_as_new_as_in_any_checkout(server, clone):
    """Browsers keep a page the longer, the older its file is."""
    server.commit({"a/run": "#!/bin/sh", "page": "1"})
    umask = os.umask(0o077)
    try:
        root = await written(clone)
    finally:
        os.umask(umask)
    stats = [(root / path).stat() for path in ("", "a", "a/run", "page")]
    assert [info.st_mode & 0o777 for info in stats] == [0o755, 0o755, 0o755, 0o644]
    assert min(info.st_mtime for info in stats) >= server.repository.stat().st_mtime


@pytest.mark.parametrize(("at", "at_ms"), [(b"17", 17_000), (b"9" * 30, 0), (b"never", 0)])
async def test_author_and_subject_become_short_text(server, clone, at, at_ms):
    push(server, raw_tree(server), b"\x1b[31mZo\xc3\xab <z> %s +0000" % at, b"\xff\r" + b"x" * 9000)
    expected = Commit(id=server.head(), author="Zoë", subject="\ufffd " + "x" * 198, at_ms=at_ms)
    assert await clone.fetch("") == expected


async def test_a_repository_with_sha256_replaces_a_clone_with_sha1(server, clone, tmp_path):
    server.commit({"a": "1"})
    await clone.fetch("main")
    with git_server(tmp_path, object_format="sha256") as other:
        other.commit({"a": "2"})
        assert files_in(await written(Clone(clone.folder, other.url(), Login()))) == {"a": b"2"}


@pytest.mark.parametrize(
    "name", ["HEAD", "config", "shallow", "shallow.lock", "refs/heads/fetched.lock", "pack", "all"]
)
async def test_a_broken_clone_is_made_anew(server, clone, name):
    server.commit({"big": NOISE})
    await clone.fetch("main")
    if name == "pack":
        (pack,) = clone.folder.rglob("*.pack")
        pack.chmod(0o600)
        pack.write_bytes(pack.read_bytes()[:9000] + bytes(100) + pack.read_bytes()[9100:])
    elif name == "all":
        shutil.rmtree(clone.folder)
        clone.folder.touch()
    else:
        (clone.folder / name).write_text("[broken")
    server.commit({"a": "1"})
    assert files_in(await written(clone)) == {"a": b"1", "big": NOISE}


@pytest.mark.parametrize("limit", ["MAX_PACKS", "MAX_GROWTH_BYTES"])
async def test_a_clone_that_has_grown_is_made_anew(server, clone, monkeypatch, limit):
    monkeypatch.setattr(clones, limit, 1)
    packs = []
    for text in "123":
        server.commit({"a": text})
        await clone.fetch("main")
        packs.append(len(list(clone.folder.rglob("*.pack"))))
    assert packs == [1, 2, 1]


async def test_a_commit_that_the_clone_lacks_is_downloaded(server, clone, tmp_path):
    first, _ = server.commit({"a": "1"}), server.commit({"a": "2"})
    await clone.write(first, tmp_path / "out")
    with pytest.raises(Unavailable, match="File exists"):
        await clone.write(first, tmp_path / "out")
    assert files_in(tmp_path / "out") == {"a": b"1"}
    with pytest.raises(NotFound, match="no longer has the commit"):
        await clone.write("1" * 40, tmp_path / "other")


@pytest.mark.parametrize(
    "names",
    [
        ["40000 .."],
        ["40000 .GiT"],
        ["100644 ../escaped"],
        ["100644 {}/escaped"],
        ["100644 (submodule)"],
        ["100644 " + "x" * 256],
        ["120000 a", "40000 a"],
        ["120000 a", "100644 a"],
        ["120000 a", "100644 a/escaped"],
    ],
)
async def test_an_odd_tree_is_refused(server, clone, tmp_path, names):
    blob = stored(server, "blob", b"..")
    folder = raw_tree(server, ("100644 escaped", blob))
    entries = [(name.format(tmp_path), folder if name[0] == "4" else blob) for name in names]
    push(server, raw_tree(server, *entries))
    with pytest.raises(Invalid, match="the path"):
        await written(clone)
    assert set(tmp_path.iterdir()) == {server.folder, clone.folder}


async def test_a_failure_in_the_middle_leaves_no_folder(server, clone, tmp_path):
    server.commit({"a": "1", "link": Path("x\0"), "z": NOISE})
    with pytest.raises(Invalid, match="a link without a valid target"):
        await written(clone)
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("step", ["fetch", "write"])
async def test_a_full_disk_is_named_and_the_clone_gives_way(server, clone, monkeypatch, step):
    async def run(words, *more, **options):
        if step in words:
            raise bounded.Failed("fatal: write error: No space left on device")
        if "cat-file" in words:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return await bounded.run(words, *more, **options)

    monkeypatch.setattr(clones, "run", run)
    server.commit({"a": "1"})
    with pytest.raises(Unavailable, match="the leader's disk is too full") as raised:
        await written(clone)
    assert (raised.value.where, clone.folder.exists()) == (str(clone.folder.parent), False)


async def test_a_small_tree_that_expands_hugely_is_refused(server, clone):
    level = raw_tree(server)
    for _ in range(8):
        level = raw_tree(server, *((f"40000 {number:050}", level) for number in range(30)))
    push(server, level)
    with pytest.raises(Invalid, match="more than 16 MiB of names"):
        await written(clone)


@pytest.mark.parametrize(
    ("module", "limit", "value", "message"),
    [
        (clones, "MAX_FILES", 2, "more than 2 files"),
        (clones, "MAX_BYTES", 400_000, "the files of the commit have more than"),
        (clones, "MAX_DEPTH", 0, "is too long"),
        (bounded, "MAX_DOWNLOAD_BYTES", 100_000, "the download from .* exceeds"),
    ],
)
async def test_sizes_have_limits(server, clone, monkeypatch, module, limit, value, message):
    server.commit({"a/b": NOISE, "c": NOISE})
    monkeypatch.setattr(module, limit, value)
    with pytest.raises(Invalid, match=message):
        await written(clone)
    assert list(clone.folder.rglob("tmp_*")) == []


async def test_a_download_beyond_the_limit_is_not_repeated(server, tmp_path, monkeypatch):
    clone = Clone(tmp_path / "clone", server.url("git"), Login())
    monkeypatch.setattr(bounded, "MAX_DOWNLOAD_BYTES", 100_000)
    server.commit({"a": "1"})
    await clone.fetch("main")
    server.commit({"big": NOISE})
    before = server.requests
    with pytest.raises(Invalid, match="exceeds"):
        await clone.fetch("main")
    assert server.requests == before + 1
    server.commit({"big": None})
    assert files_in(await written(clone)) == {"a": b"1"}
