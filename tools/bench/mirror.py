"""A mirrored volume as a share of a plain folder, by turns on the same disk. Takes root.

    python3 tools/run.py bench mirror [--rounds 3] [--seconds 3] [--only pgbench-1 bulk] [--peer]

Both mirror processes run on this machine, so they share its cores and its disk. The standby is
synchronous, the stream is encrypted, and a snapshot is taken before each round.

pgbench-1, pgbench-4   transactions a second, with one client and with four
random                 writes of 4 KiB a second by fio, 16 at a time, with a sync after each 32
commits                writes of 4 KiB a second by fio, each with a sync
mariadb, sqlite        inserts a second, each in a transaction of its own
bulk                   MiB a second of one writer, which syncs at its end
files                  files of 4 KiB a second, written into a tree that is then synced
cold                   MiB a second of one reader, with an empty page cache

`cpu_us` is the processor time of the primary's and the standby's process for each of these units.
`bytes` is what each of the two nodes writes to the disk, as a multiple of a plain folder's bytes.
`--peer` adds ext4 on QEMU's mirror, which is not encrypted, and has no snapshots.
"""

import argparse
import asyncio
import itertools
import json
import os
import re
import shutil
import sqlite3
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path

from tests.support.mirrors import GROUP, MirrorLog, mirror_nodes, sh, until
from tools.bench._mirror_peer import PROGRAMS, qemu_mirror
from tools.bench.lab import emit
from tools.rig import debian, packages, postgres
from tools.rig.database_images import MARIADB_PACKAGES

BULK_MIB, INSERTS, FILES = 256, 2_000, 5_000
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")

type Work = Callable[[Path, int], Awaitable[tuple[float, float]]]
"""Works in a folder for some seconds, and returns the units done and the seconds taken."""


@asynccontextmanager
async def database(programs: Path, folder: Path) -> AsyncIterator[None]:
    """Run PostgreSQL with pgbench's tables. Its data and its socket are in the folder."""
    data = folder / "postgres"
    await sh("install", "-d", "-o", "65534", data)
    await sh(*AS_NOBODY, programs / "initdb", "--no-sync", "-U", "bench", "-D", data)
    control = (*AS_NOBODY, programs / "pg_ctl", "-D", data, "-l", data / "log")
    await sh(*control, "-o", f"-c listen_addresses= -k {data}", "start")
    try:
        await sh(programs / "pgbench", "-h", data, "-U", "bench", "-iqs5", "postgres")
        await sh("sync", "-f", data)
        yield
    finally:
        await sh(*control, "-m", "immediate", "stop")


async def pgbench(programs: Path, clients: int, folder: Path, seconds: int) -> tuple[float, float]:
    """Run pgbench's usual transaction."""
    where = ("-h", folder / "postgres", "-U", "bench")
    said = await sh(programs / "pgbench", *where, f"-nc{clients}", f"-T{seconds}", "postgres")
    count = int(re.findall(r"actually processed: (\d+)", said)[0])
    return count, count / float(re.findall(r"tps = ([\d.]+)", said)[0])


async def fio(options: tuple[str, ...], folder: Path, seconds: int) -> tuple[float, float]:
    """Overwrite blocks of a file at random."""
    job = ("--name=file", f"--directory={folder}", "--size=64m", "--rw=randwrite", "--overwrite=1")
    timed = ("--time_based", f"--runtime={seconds}", "--direct=1", "--output-format=json")
    writes = json.loads(await sh("fio", *job, *timed, *options))["jobs"][0]["write"]
    return writes["total_ios"], writes["runtime"] / 1000


@asynccontextmanager
async def mariadb_server(home: Path, folder: Path) -> AsyncIterator[None]:
    """Run MariaDB with an empty table. Its data and its socket are in the folder."""
    (data := folder / "mariadb").mkdir()
    options = ("--no-defaults", f"--basedir={home}/usr", f"--datadir={data}", "--user=root")
    local = ("--skip-networking", "--skip-grant-tables", f"--socket={data}/socket")
    await sh(*_with_libraries(home), f"{home}/usr/bin/mariadb-install-db", *options)
    command = (*_with_libraries(home), f"{home}/usr/sbin/mariadbd", *options, *local)
    server = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.DEVNULL)
    try:
        await until((data / "socket").exists)
        await _ask(home, folder, "create database shop; create table shop.orders (note text)")
        yield
    finally:
        server.kill()
        await server.wait()


def _with_libraries(home: Path) -> tuple[str, str]:
    return "env", f"LD_LIBRARY_PATH={':'.join(map(str, home.glob('**/*-linux-gnu')))}"


async def _ask(home: Path, folder: Path, statements: str) -> None:
    client = (f"{home}/usr/bin/mariadb", "--no-defaults", f"--socket={folder}/mariadb/socket")
    await sh(*_with_libraries(home), *client, "-e", statements)


async def mariadb(home: Path, folder: Path, _: int) -> tuple[float, float]:
    """Insert rows into InnoDB."""
    began = time.monotonic()
    await _ask(home, folder, "use shop;" + "insert into orders values ('new');" * INSERTS)
    return INSERTS, time.monotonic() - began


async def sqlite(folder: Path, _: int) -> tuple[float, float]:
    """Insert rows, with SQLite's log and its default of a sync for each commit."""
    with closing(sqlite3.connect(folder / "shop.db", autocommit=True)) as shop:
        shop.executescript("pragma journal_mode=wal; create table if not exists orders (note)")
        began = time.monotonic()
        shop.executemany("insert into orders values (?)", [("new",)] * INSERTS)
        return INSERTS, time.monotonic() - began


async def _write_big(folder: Path) -> None:
    await sh("dd", "if=/dev/zero", f"of={folder}/big", "bs=1M", f"count={BULK_MIB}", "conv=fsync")


async def _remove(path: Path) -> None:
    await sh("sh", "-c", 'rm -r "$0"; sync -f "$1"', path, path.parent)


async def bulk(folder: Path, _: int) -> tuple[float, float]:
    """Write a large file."""
    began = time.monotonic()
    await _write_big(folder)
    taken_s = time.monotonic() - began
    await _remove(folder / "big")
    return BULK_MIB, taken_s


async def cold(folder: Path, _: int) -> tuple[float, float]:
    """Read a large file that is not cached."""
    await _write_big(folder)
    await sh("dd", f"if={folder}/big", "iflag=nocache", "count=0")
    began = time.monotonic()
    await sh("dd", f"if={folder}/big", "of=/dev/null", "bs=1M")
    taken_s = time.monotonic() - began
    await _remove(folder / "big")
    return BULK_MIB, taken_s


async def files(folder: Path, _: int) -> tuple[float, float]:
    """Write a tree of small files, as the unpacking of an app does."""
    began = time.monotonic()
    for number in range(FILES):
        (part := folder / "tree" / str(number // 100)).mkdir(parents=True, exist_ok=True)
        (part / str(number)).write_bytes(b"x" * 4096)
    await sh("sync", "-f", folder)
    taken_s = time.monotonic() - began
    await _remove(folder / "tree")
    return FILES, taken_s


def written_bytes(folder: Path) -> int:
    """Return how much has been written to the device of this folder."""
    device = folder.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text()
    return 512 * int(counters.split()[6])


def cpu_s(pid: int) -> float:
    """Return the processor time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def works_of(programs: Path, maria: Path) -> dict[str, Work]:
    """Return each kind of work by its name."""
    return {
        "pgbench-1": partial(pgbench, programs, 1),
        "pgbench-4": partial(pgbench, programs, 4),
        "random": partial(fio, ("--ioengine=libaio", "--iodepth=16", "--fdatasync=32")),
        "commits": partial(fio, ("--fdatasync=1",)),
        "mariadb": partial(mariadb, maria),
        "sqlite": sqlite,
        "bulk": bulk,
        "files": files,
        "cold": cold,
    }


async def measure(top: Path, programs: Path, maria: Path, options: argparse.Namespace) -> None:
    """Print a line for each kind of work."""
    works = {k: v for k, v in works_of(programs, maria).items() if k in (options.only or [k])}
    sides = {side: top / side for side in ("plain", "mirrored", *["qemu"] * options.peer)}
    figures: dict[tuple[str, str], list[float]] = defaultdict(list)
    async with mirror_nodes(top) as nodes, AsyncExitStack() as stack:
        await sh("mkdir", *sides.values())
        await sh("mount", "--bind", await MirrorLog(nodes).begin(1 << 40), sides["mirrored"])
        stack.push_async_callback(sh, "umount", "--lazy", sides["mirrored"])
        if options.peer:
            await stack.enter_async_context(qemu_mirror(top, sides["qemu"]))
        for folder in sides.values():
            if any(name.startswith("pgbench") for name in works):
                await stack.enter_async_context(database(programs, folder))
            if "mariadb" in works:
                await stack.enter_async_context(mariadb_server(maria, folder))
        processes = filter(None, (node.client.process for node in nodes))
        pids = dict(zip(("primary", "standby"), (mark.pid for mark in processes), strict=True))
        for _ in range(options.rounds):
            await nodes[0].client.snapshot(GROUP)
            for (name, work), (side, folder) in itertools.product(works.items(), sides.items()):
                before, written = {x: cpu_s(pid) for x, pid in pids.items()}, written_bytes(top)
                count, taken_s = await work(folder, options.seconds)
                figures[name, side].append(count / taken_s)
                figures[name, f"{side} bytes"].append((written_bytes(top) - written) / count)
                for role, pid in pids.items() if side == "mirrored" else ():
                    figures[name, role].append(1e6 * (cpu_s(pid) - before[role]) / count)
    for name in works:
        report(name, {key: statistics.median(x) for (of, key), x in figures.items() if of == name})


def report(name: str, medians: dict[str, float]) -> None:
    """Print the figures of one kind of work."""
    rates = {
        side: round(medians[side]) for side in ("plain", "mirrored", "qemu") if side in medians
    }
    emit(
        "mirror",
        name,
        **rates,
        share=round(medians["mirrored"] / medians["plain"], 2),
        bytes=round(medians["mirrored bytes"] / 2 / medians["plain bytes"], 1),
        cpu_us={role: round(medians[role]) for role in ("primary", "standby")},
        load=round(os.getloadavg()[0], 1),
    )


def main() -> None:
    """Read the options, and measure in a mount namespace of its own."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3, help="The time of each turn.")
    parser.add_argument("--only", nargs="+", choices=works_of(Path(), Path()))
    parser.add_argument("--peer", action="store_true", help="Also measure QEMU's mirror.")
    options = parser.parse_args()
    if options.peer and not all(map(shutil.which, PROGRAMS)):
        raise SystemExit("error: the peer needs the packages qemu-system-common and libnbd-bin")
    maria = packages.from_debian("mariadb", MARIADB_PACKAGES)
    if obstacle := postgres.install():
        raise SystemExit(f"error: {obstacle}")
    debian.own_mounts()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        top, home = Path(folder), Path(folder, "programs")
        top.chmod(0o755)
        home.mkdir()
        debian.call("mount", "--bind", postgres.HOME, home)  # where the database's user may enter
        try:
            asyncio.run(measure(top, home / "bin", maria, options))
        finally:
            debian.call("umount", "--lazy", home)


if __name__ == "__main__":
    main()
