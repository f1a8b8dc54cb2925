"""A conversion copies every state of the data exactly, and a failure leaves the old data in use."""

import os
import shutil
from pathlib import Path
from random import Random

import pytest
from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.features.standby.agent.old_pool import conversions, trees
from meshswarm.features.standby.agent.old_pool.groups import leave_old_pool
from meshswarm.features.standby.agent.pools.retained import retained_in
from meshswarm.features.standby.mirror.frames import image_name
from meshswarm.model.volume_group import Mirroring, Standby, VolumeGroup
from meshswarm.store.topics.volume_groups import KeepSnapshot
from tests.features.standby import test_btrfs_pool
from tests.support.btrfs_pools import GROUP, MIB, sh
from tests.support.converting_node import ConvertingNode
from tests.support.seeds import sampled
from tests.support.standby_world import StandbyWorld
from tests.support.volume_files import facts_of, fill

pytestmark = pytest.mark.docker

host = test_btrfs_pool.host


def change(folder, random):
    """Change one entry as a program might, and perhaps hide that from its time."""
    inner = (path for path in folder.iterdir() if path.is_dir(follow_symlinks=False))
    folders = [folder, folder, *sorted(inner)]
    path, other = (random.choice(folders) / random.choice("abcde") for _ in range(2))
    is_file = path.is_file() and not path.is_symlink()
    if is_file and random.random() < 0.7:
        before, offset = path.stat(), random.randrange(300_000)
        with path.open("r+b") as file:
            file.seek(offset)
            random.choice([lambda: file.write(random.randbytes(9_000)), file.truncate])()
        if random.random() < 0.3:
            sh("fallocate", "--punch-hole", f"--offset={offset // 2}", "--length=20000", path)
        if random.random() < 0.5:
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        return
    shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink(missing_ok=True)
    makers = [lambda: path.write_bytes(random.randbytes(random.choice([10, 200_000])))] * 3
    makers += [lambda: path.symlink_to(other.name), lambda: (path / "inner").mkdir(parents=True)]
    if other.is_file() and not other.is_symlink():
        makers += [lambda: path.hardlink_to(other), lambda: other.rename(path)] * 2
    if other.is_dir(follow_symlinks=False) and not path.is_relative_to(other):
        makers += [lambda: other.rename(path)] * 3
    random.choice(makers)()


@pytest.mark.parametrize("seed", sampled([1, *range(2, 30)]))
async def test_each_pass_makes_the_copy_equal(host, seed, monkeypatch):
    monkeypatch.setattr(trees, "WRITE_NS", 0)
    pool, random, target = await host.primary(), Random(seed), host.folder / "copy"
    target.mkdir()
    previous = None
    for number in range(25):
        for _ in range(4):
            change(host.data(pool), random)
        await pool.snapshot(GROUP, f"kept-{number}-0")
        source = pool.data_of(GROUP, f"kept-{number}-0")
        top = trees.Entry(source, target, previous if random.random() < 0.8 else None)
        trees.copy(top, trees.changed(top))
        assert "" == trees.difference(top, trees.changed(top._replace(previous=None)))
        assert content_of(source / "volumes") == content_of(target / "volumes")
        previous = source


def content_of(folder):
    """Leave out whether a file is sparse: a hole that was punched is copied as zeros."""
    return {name: facts[:6] for name, facts in facts_of(folder).items()}


DAMAGES = {
    "content": lambda path: path.write_text("ROWS"),
    "owner": lambda path: os.chown(path, 1, 1),
    "type or mode": lambda path: path.chmod(0o600),
    "attributes": lambda path: os.removexattr(path, "user.note"),
    "entries": lambda path: path.with_name("more").touch(),
}


@pytest.mark.parametrize("kind", DAMAGES)
def test_the_comparison_names_a_difference(tmp_path, kind):
    (source := tmp_path / "source/data").mkdir(parents=True)
    (target := tmp_path / "target/data").mkdir(parents=True)
    fill(source)
    os.setxattr(source / "big", "user.rsync.%stat", b"100644 0,0 1:1")
    top = trees.Entry(source.parent, target.parent, None)
    trees.copy(top, names := trees.changed(top))
    assert facts_of(source) == facts_of(target)

    DAMAGES[kind](target / "hard")
    for path in (target, target / "hard"):
        os.utime(path, ns=(0, source.stat().st_mtime_ns))
    assert trees.difference(top, names).endswith(f"differs in its {kind}")


async def node_with_table(host, size, **settings):
    """Return a primary whose old pool has one large file."""
    pool, view = await host.primary(), StandbyWorld().view
    (host.data(pool) / "table").write_bytes(os.urandom(size))
    row = VolumeGroup(id=GROUP, names=(host.name,), primary="a", started_epoch=1, is_ready=True)
    view = evolve(view, volume_sets=view.volume_sets.set(GROUP, row))
    return ConvertingNode(host, view, GROUP, **settings)


def rewrite(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(os.urandom(8_192))


def shown(host):
    return Path(host.volume()["Options"]["device"])


async def test_snapshots_share_their_blocks_and_a_crash_lets_the_tasks_run_on(host, monkeypatch):
    node, states = await node_with_table(host, 60 * MIB), []
    for number in range(3):
        node.do(KeepSnapshot(id=GROUP))
        await node.work()
        states.append(facts_of(shown(host)))
        rewrite(shown(host) / "table", number * MIB)
    fill_image = node.filler.fill

    async def crash_in_the_stop(*arguments, **options):
        if node.stops == 1 and node.row.takeover:
            await node.filler.forget(GROUP)
            await node.mirrors._client.abort()
            raise SystemError("the power is cut")
        await fill_image(*arguments, **options)

    def write_last():
        rewrite(shown(host) / "table", 50 * MIB)
        states[3:] = [facts_of(shown(host))]

    monkeypatch.setattr(node.filler, "fill", crash_in_the_stop)
    with pytest.raises(SystemError):
        await node.convert(write_last)
    node = ConvertingNode(host, node.view, GROUP)
    await node.convert(write_last)

    assert (1, 2) == (node.stops, node.row.takeovers)
    clones = [await node.mirrors.show_snapshot(GROUP, kept.position) for kept in node.row.kept]
    assert states == [*(facts_of(x / "volumes" / host.name) for x in clones), facts_of(shown(host))]
    images = Path((await node.mirrors._client.report()).images, GROUP)
    with (
        (images / "image").open("rb") as live,
        (images / image_name(node.row.kept[0].position)).open("rb") as first,
    ):
        own = sum(length for _, length in trees.kernel.unshared(live.fileno(), first.fileno()))
    assert own < 30 * MIB


async def test_a_group_that_lacks_the_space_runs_on_and_leaves_no_image(host, monkeypatch):
    monkeypatch.setattr(conversions, "AGAIN_S", 0)
    node = await node_with_table(host, MIB)
    before = facts_of(shown(host))

    async def lack(what, more_bytes):
        if not more_bytes:
            raise Conflict(f"there is no space for {what}")

    monkeypatch.setattr(node.mirrors, "require_space", lack)
    await node.convert()

    assert (None, None, 0) == (node.row.mirror, node.row.conversion, node.stops)
    assert "no space for the copy" in node.row.failure
    assert (True, before) == (shown(host).is_relative_to(node.pool.root), facts_of(shown(host)))
    assert 0 == (await node.mirrors.look(GROUP)).mirror.data_epoch


async def test_retained_data_stays_for_an_unconverted_group_and_keeps_its_label(host):
    node = await node_with_table(host, MIB)
    await node.pool.snapshot(GROUP, "kept-7-1000")
    await node.pool.retain(GROUP, "kept-7-1000", "keepme")

    assert [] == await node.convert_retained(staying=[GROUP])
    (name,) = await node.convert_retained()
    assert "keepme" == (node.mirrors.root / "asides" / name / "snapshot-label").read_text()
    assert [] == await node.convert_retained()


@pytest.mark.parametrize("stops", [0, 1], ids=["from the start", "just before the stop"])
async def test_a_container_that_is_no_task_ends_the_conversion_in_time(host, monkeypatch, stops):
    monkeypatch.setattr(conversions, "AGAIN_S", 0)
    node = await node_with_table(host, MIB)
    if not stops:
        host.shell("true")
    await node.convert(before_stop=lambda: host.shell("true"))

    assert (None, stops) == (node.row.mirror, node.stops)
    assert "which is not a task" in node.row.failure
    assert b"table\n" == host.shell("ls /data")


async def test_a_standby_retains_its_old_copy_if_the_primary_is_lost_before_its_first_sync(host):
    pool, mirrors = await host.primary(), host.mirrors()
    await pool.snapshot(GROUP, "1-4-1000")
    await pool.retire(GROUP, keeps=False)
    mirror, standbys = Mirroring(converted_epoch=1), (Standby(node_id="a"),)
    row = VolumeGroup(id=GROUP, names=(host.name,), primary="b", mirror=mirror, standbys=standbys)

    async def left_by(**fields):
        await leave_old_pool("a", pool, mirrors, evolve(row, **fields))
        retained = [(x.group_id, x.at_ms, x.volumes) for x in retained_in(pool.root / "asides")]
        return (await pool.contents(GROUP)).snapshots, retained

    assert ({"1-4-1000"}, []) == await left_by()
    assert (set(), [(GROUP, 1000, (host.name,))]) == await left_by(names=(), standbys=())
