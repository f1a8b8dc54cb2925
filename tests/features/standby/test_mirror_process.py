"""Real mirror processes keep every synced write, whichever of them ends."""

import asyncio
import os
import select
import signal
import sqlite3
import sys
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.mirror import guards, kernel, links
from meshswarm.features.standby.agent.mirror.messages import MirrorPeer, VolumeState
from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.interface import MIB
from tests.support.mirrors import GROUP, LOOPBACK, MirrorLog, checked, lack, mirror_nodes, sh, until

pytestmark = [pytest.mark.chaos, pytest.mark.skipif(bool(lack()), reason=lack())]

ORDERS = """
import itertools, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute(f"pragma journal_mode={sys.argv[2]}")
database.execute("pragma synchronous=extra")
database.execute("create table if not exists orders (id integer primary key, note)")
for _ in itertools.count():
    print(database.execute("insert into orders values (null, randomblob(3000))").lastrowid)
"""


@asynccontextmanager
async def ordering(folder, count, journal="wal"):
    """Yield a writer that has confirmed `count` orders. It prints each further number."""
    command = (sys.executable, "-uc", ORDERS, folder / "shop.db", journal)
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.DEVNULL}
    writer = await asyncio.create_subprocess_exec(*command, **pipes)
    try:
        for _ in range(count):
            assert await writer.stdout.readline()
        yield writer
    finally:
        if writer.returncode is None:
            writer.kill()


async def last_order(writer, count):
    """Wait until the writer has failed, and return the last order that it has confirmed."""
    async with asyncio.timeout(60):
        said, _ = await writer.communicate()
    return max([count, *map(int, said.split())])


def orders_in(folder):
    with closing(sqlite3.connect(folder / "shop.db")) as database:
        assert [("ok",)] == database.execute("pragma integrity_check").fetchall()
        if not database.execute("select * from sqlite_schema").fetchall():
            return 0
        count, last = database.execute("select count(*), max(id) from orders").fetchone()
    assert count == (last or 0)
    return count


async def assert_equal_images(*nodes):
    first, second = [checksums_of(await node.image()) for node in nodes]
    assert first == second


def checksums_of(image):
    """Return a checksum of each MiB. The page cache would take long to fill with the holes."""
    buffer = guards.aligned(MIB)
    with kernel.opened(image, os.O_RDONLY | os.O_DIRECT) as file:
        return [zlib.crc32(buffer) for _ in iter(lambda: os.readinto(file, buffer), 0)]


async def test_the_standby_has_every_commit_of_a_killed_primary_which_then_catches_up(tmp_path):
    async with mirror_nodes(tmp_path) as (a, b):
        log = MirrorLog([a, b])
        folder = await log.begin(256 * MIB)
        (folder / "uploads").write_bytes(os.urandom(16 * MIB))
        confirmed = 0
        for old, new in ((a, b), (b, a)):
            async with ordering(folder, 50) as writer:
                os.kill(old.client.process.pid, signal.SIGKILL)
                # No abort helps here: the kill alone must end the writer's wait.
                confirmed = await last_order(writer, confirmed + 50)
            assert "the mirror process has ended" == await old.client.watch()
            async with new.opened() as files:
                assert orders_in(files) >= confirmed
            await old.start()
            assert not folder.exists()
            folder = await log.take_over(new.name)
            assert orders_in(folder) >= confirmed
            await log.synchronise()
            assert (await log.copies())[old.name].sent_bytes < 8 * MIB
        await a.client.unmount(GROUP)
        await assert_equal_images(a, b)


async def test_a_single_node_mounts_again_after_a_kill_while_a_copy_holds_its_pool(tmp_path):
    async with mirror_nodes(tmp_path, "a") as (a,):
        log = MirrorLog([a])
        async with ordering(await log.begin(), 20) as writer:
            with (await a.image()).open("rb"):
                await a.client.abort()
                confirmed = await last_order(writer, 20)
                await a.start()
        await log.tell(a)
        assert orders_in((await a.client.mount(GROUP)).folder) >= confirmed
        assert 1 == len((await sh("losetup", "-j", a.disk / "pool/images.xfs")).splitlines())


async def test_a_process_dies_although_it_is_the_last_of_its_mount_namespace(tmp_path):
    async with mirror_nodes(tmp_path, "a") as (a,):
        await a.client.stop()

        def start_apart():  # the namespace of a thread ends with it
            os.unshare(os.CLONE_FS | os.CLONE_NEWNS)
            asyncio.run(a.start())

        with ThreadPoolExecutor(1) as apart:
            await asyncio.wrap_future(apart.submit(start_apart))
        await MirrorLog([a]).begin(256 * MIB)
        os.kill(pid := a.client.process.pid, signal.SIGKILL)
        await until(lambda: len(list(Path(f"/proc/{pid}").glob("task/*"))) <= 1)


@pytest.mark.parametrize("kind", ["xfs", "btrfs"])
async def test_clones_differ_exactly_where_one_was_written_or_punched(tmp_path, kind):
    await sh("truncate", "--size=300M", disk := tmp_path / "disk")
    await sh(f"mkfs.{kind}", "-q", disk)
    await sh("mount", "-o", "loop,X-mount.mkdir", disk, folder := tmp_path / "pool")
    try:
        (folder / "old").write_bytes(os.urandom(4 * MIB))
        await sh("cp", "--reflink", folder / "old", folder / "new")
        with kernel.opened(folder / "old") as old, kernel.opened(folder / "new", os.O_RDWR) as new:
            assert [] == list(kernel.unshared(old, new))
            os.pwrite(new, b"x" * 4096, MIB)
            kernel.punch(new, 2 * MIB, 8192)
            os.pwrite(new, b"x" * 4096, 5 * MIB)
            assert {(MIB, 4096), (2 * MIB, 8192), (5 * MIB, 4096)} == {*kernel.unshared(old, new)}
    finally:
        await sh("umount", folder)
        disk.unlink()


def relay(near, far, recorded):
    """Pass a link on, and record what the primary sends."""
    with near, far:
        while True:
            for source in select.select([near, far], [], [])[0]:
                try:
                    if not (data := source.recv(MIB)):
                        return
                    (far if source is near else near).sendall(data)
                except OSError:
                    return
                if source is near:
                    recorded += data


def changes_in(stream):
    """Yield the kind, the two numbers and the payload of each complete frame."""
    view, done = memoryview(stream), 0
    while (start := done + frames.HEADER.size) <= len(view):
        kind, first, second, length = frames.read_header(view, done)
        if (done := start + length) <= len(view):
            yield kind, first, second, view[start:done]


@pytest.mark.parametrize("cuts", [8, pytest.param(10_000, marks=pytest.mark.long)])
async def test_a_prefix_of_the_stream_is_a_sound_file_system_and_database(tmp_path, cuts):
    recordings = []
    async with mirror_nodes(tmp_path) as (a, b):
        log = MirrorLog([a, b])

        def admit(group, node_id, key, near):
            far = links.dial(MirrorPeer(LOOPBACK, b.port, key), group, node_id)
            recordings.append(bytearray())
            threading.Thread(target=relay, args=(near, far, recordings[-1]), daemon=True).start()

        with closing(links.LinkListener(LOOPBACK, 0, lambda *_: log.key, admit)) as listener:
            log.peers["b"] = MirrorPeer(LOOPBACK, listener.port, log.key)
            async with ordering(await log.begin(256 * MIB), 30, journal="delete") as writer:
                await a.client.abort()
                confirmed = await last_order(writer, 30)

    stream = list(changes_in(b"".join(recordings)))
    changing = (frames.WRITE, frames.DISCARD)
    switch = [frame[0] for frame in stream].index(frames.SWITCH)
    places = [place for place in range(switch, len(stream)) if stream[place][0] in changing]
    chosen, found = set(places[:: -max(1, len(places) // cuts)]), []
    image, cut = tmp_path / "replayed", tmp_path / "cut"
    with image.open("wb", buffering=0) as file:
        file.truncate(256 * MIB)
        for place, (kind, offset, length, payload) in enumerate(stream):
            if kind == frames.WRITE:
                os.pwrite(file.fileno(), payload, offset)
            elif kind == frames.DISCARD:
                kernel.punch(file.fileno(), offset, length)
            if place in chosen:
                await sh("cp", "--sparse=always", image, cut)
                async with checked(cut, tmp_path / "files") as files:
                    found.append(orders_in(files))
    assert sorted(found) == found
    assert found[0] < confirmed <= found[-1]


async def test_fio_finds_its_data_on_a_standby_that_has_caught_up_under_its_writes(tmp_path):
    job = ("fio", "--name=data", "--size=12m", "--rw=randwrite", "--bsrange=4k-256k", "--direct=1")
    job += ("--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0", "--fsync=16")
    async with mirror_nodes(tmp_path) as (a, b):
        log = MirrorLog([a, b])
        folder, has_returned = await log.begin(256 * MIB), asyncio.Event()

        async def write():
            seed = 0
            while not has_returned.is_set():
                seed += 1
                await sh(*job, f"--directory={folder}", f"--randseed={seed}")
            return seed

        async with asyncio.TaskGroup() as tasks:
            writing = tasks.create_task(write(), name="fio")
            await until(lambda: list(folder.glob("data*")))
            for end in (b.client.abort, b.client.stop, b.client.abort):
                await end()
                await log.change(synchronous=frozenset())
                await b.start()
                await log.change()
                await log.synchronise()
            has_returned.set()
        await a.client.unmount(GROUP)
        await assert_equal_images(a, b)
        folder = await log.take_over("b")
        await sh(*job, f"--directory={folder}", f"--randseed={writing.result()}", "--verify_only")


async def test_files_that_nobody_syncs_follow_and_an_idle_volume_writes_nothing(tmp_path):
    async with mirror_nodes(tmp_path) as (a, b):
        folder = await MirrorLog([a, b]).begin()
        (folder / "closed").write_text("an upload")
        with (folder / "open").open("wb", buffering=0) as file:

            async def has_followed(text):
                async with b.opened() as files:
                    return text == " ".join(
                        path.read_text() for path in sorted(files.glob("[co]*"))
                    )

            await until(lambda: has_followed("an upload "))
            file.write(b"a line")
            await until(lambda: has_followed("an upload a line"))

        devices = [(await node.image()).stat().st_dev for node in (a, b)]

        def disk_counters():
            paths = [f"/sys/dev/block/{os.major(pool)}:{os.minor(pool)}/stat" for pool in devices]
            # The numbers of writes and of flushes.
            return [Path(path).read_text().split()[4::11] for path in paths]

        async def is_idle():
            before = disk_counters()
            await sh("sleep", "1.5")  # three rounds of syncs
            return before == disk_counters()

        await until(is_idle)


async def test_snapshots_are_on_both_nodes_and_a_clean_stop_loses_no_file(tmp_path):
    async with mirror_nodes(tmp_path, disk_bytes=512 * MIB, kind="xfs") as (a, b):
        log = MirrorLog([a, b])
        folder = await log.begin()
        assert not (a.disk / "pool/images.xfs").exists()
        queue = Path(f"/sys/dev/block/7:{os.minor(folder.stat().st_dev)}/queue")
        assert ["4\n", "256\n"] == [
            (queue / name).read_text() for name in ("nr_requests", "max_sectors_kb")
        ]
        with (folder / "note").open("wb", buffering=0) as file:
            file.write(b"old")
            name = await a.client.snapshot(GROUP)
            assert [name] == await b.client.snapshots(GROUP)
            file.write(b" and new")
        await a.client.stop()
        assert not folder.exists()
        await a.start()
        await log.change()
        await log.synchronise()
        assert 0 == (await log.copies())["b"].sent_bytes
        for node in (a, b):
            for image, text in ((name, "old"), ("image", "old and new")):
                async with node.opened(image) as files:
                    assert text == (files / "note").read_text()
        with pytest.raises(Conflict, match="not the primary"):
            await b.client.snapshot(GROUP)
        await a.client.delete_snapshot(GROUP, name)
        later = await a.client.snapshot(GROUP)  # of a volume that is not mounted
        assert [later] == await b.client.snapshots(GROUP) == await a.client.snapshots(GROUP)
        await a.client.close(GROUP, deletes=True)
        assert [] == list((a.disk / "pool/groups").iterdir())


async def test_a_silent_standby_stalls_only_its_group_until_the_log_withdraws_it(tmp_path):
    async with mirror_nodes(tmp_path) as (a, b):
        log = MirrorLog([a, b])
        folder, other = await log.begin(), await MirrorLog([a], "blog").begin()
        os.kill(b.client.process.pid, signal.SIGSTOP)
        async with asyncio.TaskGroup() as tasks:
            copy = ("dd", "if=/dev/zero", "bs=1M", "count=24", "conv=fsync")
            waiting = tasks.create_task(sh(*copy, f"of={folder}/big"), name="writer")
            await sh(*copy, f"of={other}/big")

            async def should_withdraw():
                return (await log.copies())["b"].should_withdraw

            await until(should_withdraw)
            assert (await a.group()).mirror.holds_traffic
            assert not waiting.done()
            assert "has not answered for 0.4 s" in await b.client.watch(hung_s=0.4)
            await log.change(synchronous=frozenset())
        assert VolumeState.MOUNTED is (await a.group()).volume


async def test_the_watchdog_frees_the_tasks_of_a_process_that_hangs(tmp_path):
    async with mirror_nodes(tmp_path, "a") as (a,):
        async with ordering(await MirrorLog([a]).begin(), 5) as writer:
            os.kill(a.client.process.pid, signal.SIGSTOP)
            assert "has not answered" in await a.client.watch(hung_s=0.4)
            await last_order(writer, 5)
        assert a.client.process is None


async def test_the_watchdog_fails_a_volume_whose_disk_is_stuck_and_spares_the_process(tmp_path):
    async with mirror_nodes(tmp_path, "a", 512 * MIB, "xfs") as (a,), asyncio.TaskGroup() as tasks:
        async with ordering(await MirrorLog([a]).begin(), 5) as writer:
            await sh("fsfreeze", "--freeze", a.disk)
            try:
                watching = tasks.create_task(a.client.watch(hung_s=1.5), name="watch")
                confirmed = await last_order(writer, 5)
            finally:
                await sh("fsfreeze", "--unfreeze", a.disk)
        assert watching.cancel()
        assert orders_in((await a.client.mount(GROUP)).folder) >= confirmed


async def test_a_volume_that_is_in_use_stays_until_its_node_is_no_longer_the_primary(tmp_path):
    async with mirror_nodes(tmp_path) as (a, b):
        log = MirrorLog([a, b])
        folder, bound = await log.begin(), tmp_path / "container"
        with pytest.raises(Conflict, match="not the primary"):
            await b.client.mount(GROUP)
        bound.mkdir()
        await sh("mount", "--bind", "--make-private", folder, bound)
        try:
            with pytest.raises(Unavailable, match="a container still uses the volume group shop"):
                await a.client.unmount(GROUP)
            assert VolumeState.LEAVING is (await a.group()).volume
            await sh("dd", "if=/dev/zero", f"of={bound}/early", "count=1", "conv=fsync")
            folder = await log.take_over("b")
            assert VolumeState.FAILED is (await a.group()).volume
            await sh(
                "dd", "if=/dev/zero", f"of={bound}/late", "count=1", "conv=fsync", succeeds=[1]
            )
            await a.client.unmount(GROUP)
            assert VolumeState.UNMOUNTED is (await a.group()).volume
        finally:
            await sh("umount", bound)
        assert {"early", "lost+found"} == {path.name for path in folder.iterdir()}
