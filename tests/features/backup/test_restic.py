"""Saving and fetching with the real restic. Put another version first in PATH to test that one."""

import asyncio
import getpass
import os
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.agent.volumes import host_folders
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.errors import Conflict, Corrupt, Denied, Invalid, NotFound
from meshswarm.features.backup import repository
from meshswarm.features.backup import restic as program
from meshswarm.features.backup.agent.fetching import Fetcher
from meshswarm.features.backup.agent.saving import Saver
from meshswarm.features.backup.decide.addresses import login_in
from meshswarm.features.backup.decide.snapshots import MARK, tags_for
from meshswarm.features.backup.leader.backups import _Run
from meshswarm.features.backup.restic import Restic
from meshswarm.model.backup import Keep, Part, PartKind, Restore
from meshswarm.model.backup_messages import Repository, SaveOrder
from meshswarm.model.volume_transfer import retained_name, staged_name
from meshswarm.store.lookups.backups import backup_under_way, find_plan
from meshswarm.store.topics.backups import BeginBackup, EndBackup, RecordPart
from tests.features.backup.test_decisions import World
from tests.support.dev import eventually
from tests.support.git_server import sshd_command
from tests.support.restic_keys import use_cheap_key
from tools.rig import s3

pytestmark = [
    pytest.mark.engines,  # CI installs restic for the tests with this marker
    pytest.mark.skipif(not shutil.which("restic"), reason="needs restic"),
]
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

PART = Part(kind=PartKind.DATA, name="data", node="n1")
LOGIN = {"AWS_ACCESS_KEY_ID": "someone", "AWS_SECRET_ACCESS_KEY": "something"}


@pytest.fixture(scope="module")
def empty_repository(tmp_path_factory):
    root = tmp_path_factory.mktemp("restic")
    restic = Restic(Repository(url=str(root / "store"), password=b"secret"), root)
    asyncio.run(restic.output("init"))
    use_cheap_key(root / "store", "secret")
    return root / "store"


@pytest.fixture
def store(empty_repository, tmp_path):
    return shutil.copytree(empty_repository, tmp_path / "store")


@pytest.fixture
def restic(store, tmp_path, monkeypatch):
    monkeypatch.setattr(program, "RETRY_S", 0.1)
    return Restic(Repository(url=str(store), password=b"secret"), tmp_path / "work")


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/file").write_bytes(os.urandom(2 << 20))
    return tmp_path / "data"


@pytest.fixture
def small_disk(tmp_path):
    (disk := tmp_path / "small disk").mkdir()
    if subprocess.run(["mount", "-ttmpfs", "-osize=1m", "none", disk]).returncode:
        pytest.skip("needs the right to mount")
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


def changed(restic, **changes):
    return Restic(evolve(restic.repository, **changes), restic.folder)


async def save(restic, path):
    parts = (evolve(PART, name=str(path)),)
    saver = Saver(data=VolumeData(None, "c", "n", "n1"), runtime_of=lambda _: None)
    order = SaveOrder(repository=restic.repository, tags=(MARK,), parts=parts)
    return (await saver.save(restic, order))[0]


async def fetch(restic, part, **more):
    assert not part.failure
    row = Restore(id="r", title="t", backup="b", node_id="n", attempt=1, parts=(part,))
    row = evolve(row, folders={part.name: part.name}, **more)
    await Fetcher(data=VolumeData(None, "c", "n", "n1"), space=None).fetch(restic, row)
    return Path(staged_name(part.name, row.staging))


def described(root):
    def facts(path):
        stat = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes()
        digest = hash(content)
        return stat.st_mode, stat.st_uid, stat.st_gid, stat.st_nlink, stat.st_mtime_ns, digest

    paths = (path for path in (root, *root.rglob("*")) if not path.is_socket())
    return {path.relative_to(root): facts(path) for path in paths}


async def assert_comes_back(restic, path):
    staged = await fetch(restic, await save(restic, path))
    assert described(staged) == described(path.resolve())
    return staged


@as_root
async def test_every_kind_of_file_comes_back(restic, data, monkeypatch):
    for name in ("a\nb", "-x", "*", "ü '\"\\", os.fsdecode(b"\xff"), "n" * 255):
        (data / name).write_text("odd")
    os.link(data / "file", data / "hard")
    (data / "soft").symlink_to("nowhere")
    os.mkfifo(data / "pipe")
    (data / "holes").touch()
    os.truncate(data / "holes", 8 << 20)
    monkeypatch.chdir(data)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    for path in (data, data / "file"):
        os.chown(path, 999, 70)
        path.chmod(0o2750)
        os.setxattr(path, "user.note", b"\0\xff")
    staged = await assert_comes_back(restic, data)
    assert {os.getxattr(path, "user.note") for path in (staged, staged / "file")} == {b"\0\xff"}
    assert await restic.version() == (0, 14) or (staged / "holes").stat().st_blocks < 100


@pytest.mark.parametrize("make", [Path.mkdir, Path.touch, lambda path: path.symlink_to("data")])
async def test_an_empty_folder_a_file_and_a_link_come_back(restic, data, make):
    make(path := data.with_name("-a, [b]*"))
    await assert_comes_back(restic, path)


@as_root
async def test_an_unreadable_file_fails_the_part(restic, data, tmp_path, monkeypatch):
    limited = "setpriv --bounding-set=-dac_override,-dac_read_search"
    stand_in(tmp_path, monkeypatch, f'exec {limited} {shutil.which("restic")} "$@"')
    (data / "file").chmod(0)
    failure = (await save(restic, data)).failure
    assert "data/file" in failure
    assert failure.lower().endswith("permission denied")


@as_root
async def test_a_backup_that_the_storage_keeps_stays_listed_and_is_named(
    restic, store, data, tmp_path, monkeypatch
):
    world = World(keep=Keep(last=1, daily=0, weekly=0, monthly=0))

    async def propose(command):
        world.do(command)

    async def until(holds):
        assert holds(world.view)

    async def tidy():
        session = SimpleNamespace(
            view=world.view,
            credentials=SimpleNamespace(repository=restic.repository),
            folder=restic.folder,
            pruning=asyncio.Lock(),
            shipments=(),
            until=until,
            propose=propose,
        )
        return await _Run(session, row).tidy()

    for _ in range(2):
        world.now_ms += 1_000
        world.do(BeginBackup())
        row = backup_under_way(world.view)
        part = await repository.save_path(restic, PART, tags_for(find_plan(world.view), row), data)
        world.do(RecordPart(backup=row.id, part=part))
        world.do(EndBackup(id=row.id))
    limited = "setpriv --bounding-set=-dac_override"
    stand_in(tmp_path, monkeypatch, f'exec {limited} {shutil.which("restic")} "$@"')
    (store / "snapshots").chmod(0o500)
    assert "permission denied" in await tidy()
    assert len(world.view.backups) == 2
    (store / "snapshots").chmod(0o700)
    assert (await tidy(), list(world.view.backups)) == ("", [row.id])
    assert [snapshot.backup for snapshot in await repository.snapshots(restic)] == [row.id]


async def test_vanishing_files_only_mark_the_part(restic, data):
    async with asyncio.TaskGroup() as group:
        saving, number = group.create_task(save(restic, data), name="save"), 0
        while not saving.done():
            (data / str(number := number + 1)).write_text("brief")
            (data / str(number - 50)).unlink(missing_ok=True)
            await asyncio.sleep(0)
    assert (saving.result().failure, saving.result().is_torn) == ("", True)


async def test_a_path_with_the_repository_is_neither_saved_nor_replaced(restic, store, data):
    part = await save(restic, data)
    store.symlink_to(store.rename(data / "store"))
    assert "contains the repository" in (await save(restic, data)).failure
    for more in ({}, {"parts": (), "empties": (part.name,)}):
        with pytest.raises(Conflict, match="contains the repository"):
            await fetch(restic, part, **more)


async def test_a_wrong_passphrase_and_a_wrong_folder_are_named(restic, tmp_path):
    with pytest.raises(Denied, match="passphrase"):
        await repository.open_for(changed(restic, password=b"wrong"), "c")
    with pytest.raises(NotFound, match="no repository"):
        await repository.identify(changed(restic, url=str(tmp_path / "absent")))
    assert not (tmp_path / "absent").exists()


def stand_in(folder, monkeypatch, script):
    (folder / "restic").write_text(f"#!/bin/sh\n{script}")
    (folder / "restic").chmod(0o700)
    monkeypatch.setenv("PATH", str(folder), prepend=":")


async def test_an_empty_bucket_of_b2_has_no_repository(restic, tmp_path, monkeypatch):
    said = (
        "Fatal: unable to open config file: Stat: b2_download_file_by_name: 404: "  # 0.14 to 0.16
    )
    stand_in(tmp_path, monkeypatch, f"echo '{said}' >&2; exit 1")
    with pytest.raises(NotFound, match="no repository"):
        await restic.read("cat", "config")


@pytest.mark.parametrize(
    ("answer", "kind", "words"),
    [
        ("The specified bucket does not exist", NotFound, "no repository"),
        ("Access Denied.", Conflict, "refuses the login"),
    ],
)
async def test_a_final_answer_of_the_storage_is_not_waited_out(
    restic, tmp_path, monkeypatch, answer, kind, words
):
    said = f"Stat(<config/>) returned error, retrying after 1.1s: Stat: {answer}"  # from 0.17 on
    stand_in(tmp_path, monkeypatch, f"echo '{said}' >&2; exec sleep 999")
    with pytest.raises(kind, match=words):
        await restic.read("cat", "config")


async def test_only_a_backup_may_end_as_incomplete(restic, tmp_path, monkeypatch):
    stand_in(tmp_path, monkeypatch, "exit 3")
    assert await restic.output("backup", "file") == b""
    with pytest.raises(Conflict, match="code 3"):
        await restic.output("forget", "5eed")


async def test_an_old_restic_is_refused_with_a_way_out(restic, tmp_path, monkeypatch):
    stand_in(tmp_path, monkeypatch, "echo restic 0.12.1 compiled with go1.18.1 on linux/amd64")
    with pytest.raises(Conflict, match=r"older than 0\.14") as refused:
        await repository.identify(restic)
    assert "/releases to /usr/local/bin/restic" in refused.value.hint


@pytest.mark.parametrize("url", ["s3:http://127.0.0.1/b", "azure:b:/", "b2:b"])
def test_half_a_login_is_refused(url):
    with pytest.raises(Invalid, match=r"lacks \w+_KEY"):
        login_in(url, {"AWS_ACCESS_KEY_ID": "a", "AZURE_ACCOUNT_NAME": "a", "B2_ACCOUNT_ID": "a"})


@pytest.mark.parametrize("is_drill", [False, True])
@pytest.mark.parametrize("harm", ["zeroed", "cut", "missing"])
async def test_a_damaged_pack_stages_nothing(restic, store, data, harm, is_drill):
    part = await save(restic, data)
    pack = max(store.glob("data/*/*"), key=lambda path: path.stat().st_size)
    content = pack.read_bytes()
    pack.unlink()
    if harm != "missing":
        pack.write_bytes(content[:99] + (b"" if harm == "cut" else bytes(9) + content[108:]))
    with pytest.raises(Corrupt, match="damaged"):
        await fetch(restic, part, is_drill=is_drill)
    assert list(data.parent.glob("data*")) == [data]


async def test_a_full_disk_is_named(restic, store, data, small_disk):
    full = changed(restic, url=str(shutil.copytree(store, small_disk / "store")))
    assert "no space left" in (await save(full, data)).failure
    assert await repository.snapshots(full) == []
    with pytest.raises(Conflict, match="free"):
        await fetch(restic, evolve(await save(restic, data), name=str(small_disk / "data")))


@pytest.mark.parametrize("error", [Conflict, ConnectionResetError, asyncio.CancelledError])
async def test_a_cut_stream_leaves_no_snapshot(restic, error, monkeypatch):
    async def pieces():
        yield bytes(1 << 20)
        raise error("cut")

    monkeypatch.setattr(program, "STOP_S", 1)
    with pytest.raises(error):
        await repository.save_stream(restic, PART, [MARK], "file", pieces())
    await restic.output("unlock")
    assert (await repository.snapshots(restic), await repository.locks(restic)) == ([], [])


KILLED_IN_A_STREAM = """
import asyncio, os, pathlib, sys
from meshswarm.features.backup.repository import MARK, Restic, save_stream
from meshswarm.model.backup import Part, PartKind
from meshswarm.model.backup_messages import Repository

async def pieces():
    yield bytes(1 << 20)
    print(pathlib.Path("/proc/thread-self/children").read_text(), flush=True)
    os.kill(os.getpid(), 9)

restic = Restic(Repository(url=sys.argv[1], password=b"secret"), pathlib.Path(sys.argv[2]))
asyncio.run(save_stream(restic, Part(kind=PartKind.DATA, name="a"), [MARK], "a", pieces()))
"""


def test_a_killed_node_leaves_neither_a_lock_nor_half_a_snapshot(restic, store):
    argv = [sys.executable, "-c", KILLED_IN_A_STREAM, store, restic.folder]
    node = subprocess.run(argv, stdout=subprocess.PIPE)
    assert node.returncode == -signal.SIGKILL
    eventually(lambda: not Path(f"/proc/{int(node.stdout)}").exists())
    asyncio.run(restic.output("unlock"))
    assert [*store.glob("locks/*"), *store.glob("snapshots/*")] == []


async def test_a_lock_stays_until_its_holder_is_dead(restic):
    async def hold_and_die():
        async with restic.running("backup", "--stdin", has_input=True) as process:
            process.stdin.write(bytes(1 << 20))
            await process.stdin.drain()
            await restic.output("unlock")
            await repository.break_locks(restic, ["another-host"])
            assert len(await repository.locks(restic)) == 1
            process.kill()

    with pytest.raises(Conflict, match="killed"):
        await hold_and_die()
    await repository.break_locks(restic, [socket.gethostname()])
    assert await repository.locks(restic) == []


@pytest.mark.parametrize("hangs", [False, True])
async def test_a_server_that_is_down_or_hangs_is_given_up(restic, data, monkeypatch, hangs):
    monkeypatch.setattr(repository, "ANSWER_S", 2)
    monkeypatch.setattr(program, "STALL_S", 2)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if hangs:
            server.listen()
        url = f"s3:http://127.0.0.1:{server.getsockname()[1]}/bucket"
        restic = changed(restic, url=url, variables=LOGIN)
        with pytest.raises(Conflict, match=r"no answer|refused"):
            await repository.identify(restic)
        failure = (await save(restic, data)).failure
        assert "no answer" in failure or "refused" in failure


async def test_s3_tells_a_wrong_login_from_an_absent_bucket(restic, data):
    if obstacle := s3.install():
        pytest.skip(obstacle)
    with s3.server() as server:
        restic = changed(restic, url=server.repository("shop"), variables=server.login)
        with pytest.raises(NotFound, match="no repository"):
            await repository.identify(restic)
        assert (await repository.open_for(restic, "c")).is_new
        for name in server.login:
            with pytest.raises(Conflict, match="refuses the login"):
                await repository.identify(changed(restic, variables={**server.login, name: "no"}))
        await assert_comes_back(restic, data)


def new_key(file):
    subprocess.run(["ssh-keygen", "-q", "-ted25519", "-N", "", "-f", file], check=True)
    return file.read_bytes()


@contextmanager
def sshd(host_key, port):
    new_key(host_key)
    options = (
        f"-oListenAddress=127.0.0.1:{port}",
        f"-oAuthorizedKeysFile={host_key.parent}/user.pub",
        f"-oPidFile={host_key}.pid",
        "-oStrictModes=no",
        "-oSubsystem=sftp internal-sftp",
    )
    argv = [*sshd_command(host_key.parent), "-De", "-f/dev/null", f"-h{host_key}", *options]
    with subprocess.Popen(argv) as server:
        try:
            eventually(Path(f"{host_key}.pid").exists)
            yield
        finally:
            server.terminate()


@as_root
async def test_sftp_checks_both_keys(restic, store, data, tmp_path, small_disk):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = f"sftp://{getpass.getuser()}@127.0.0.1:{port}"
    restic = changed(restic, url=f"{server}/{store}", ssh_key=new_key(tmp_path / "user"))
    with sshd(tmp_path / "first", port):
        opened = await repository.open_for(restic, "c")
        restic = changed(restic, known_hosts=opened.repository.known_hosts)
        full = changed(restic, url=f"{server}/{shutil.copytree(store, small_disk / 'store')}")
        assert "no space" in (await save(full, data)).failure
        await assert_comes_back(restic, data)
        with pytest.raises(Conflict, match="Permission denied"):
            await repository.identify(changed(restic, ssh_key=new_key(tmp_path / "other")))
    with pytest.raises(Conflict, match="Connection refused"):
        await repository.identify(restic)
    with sshd(tmp_path / "second", port), pytest.raises(Conflict, match="SSH key of the server"):
        await repository.identify(restic)


@pytest.mark.parametrize("crash_at", [1, 2, 3])
@pytest.mark.parametrize("kind", ["folder", "link", "mount"])
def test_an_interrupted_swap_can_be_repeated(data, kind, crash_at, request, monkeypatch):
    path = request.getfixturevalue("small_disk") if kind == "mount" else data
    if kind == "link":
        path.symlink_to(data.rename(data.with_name("target")))
    (path / "file").write_text("old")
    host_folders.stage_empty(path, "t")
    Path(staged_name(str(path), "t"), "restored").write_text("new")
    host_folders.check(path, "t")
    syncs = iter(range(0 if kind == "folder" else crash_at - 1))
    monkeypatch.setattr(host_folders.folders, "sync", lambda _: next(syncs))
    with pytest.raises(StopIteration):
        host_folders.swap(path, "t")
    syncs = iter(range(9))
    host_folders.swap(path, "t")
    assert [other.read_text() for other in path.iterdir()] == ["new"]
    assert Path(retained_name(str(path), "t"), "file").read_text() == "old"
    assert (path.is_symlink(), path.is_mount()) == (kind == "link", kind == "mount")


def test_a_mount_that_is_too_small_is_refused_before_the_swap(data, small_disk):
    data.rename(staged_name(str(small_disk), "t"))
    with pytest.raises(Conflict, match="too little space for the restored"):
        host_folders.check(small_disk, "t")
