"""A mirrored volume as a share of a plain folder, by turns on the same disk. Takes root.

    python3 tools/run.py bench mirror [--rounds 3] [--seconds 3] [--only pgbench-1 bulk]

Both mirror processes run on this machine, so they share its cores and its disk. The standby is
synchronous, the stream is encrypted, and a snapshot is taken before each round.

pgbench-1, pgbench-4   transactions a second, with one client and with four
random                 writes of 4 KiB a second by fio, 16 at a time, with a sync after each 32
commits                writes of 4 KiB a second by fio, each with a sync
bulk                   MiB a second of one writer, which syncs at its end
`cpu_us` is the processor time of the primary's and the standby's process for each of these units.
"""

import argparse
import asyncio
import json
import os
import re
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

from tests.support.mirrors import GROUP, MirrorLog, mirror_nodes, sh
from tools.bench.lab import emit
from tools.rig import debian, postgres

BULK_MIB = 256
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


async def bulk(folder: Path, _: int) -> tuple[float, float]:
    """Write a large file."""
    began = time.monotonic()
    await sh("dd", "if=/dev/zero", f"of={folder}/big", "bs=1M", f"count={BULK_MIB}", "conv=fsync")
    taken_s = time.monotonic() - began
    await sh("sh", "-c", 'rm "$0/big"; sync -f "$0"', folder)
    return BULK_MIB, taken_s


def cpu_s(pid: int) -> float:
    """Return the processor time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def measure(top: Path, programs: Path, options: argparse.Namespace) -> None:
    """Print a line for each kind of work."""
    works: dict[str, Work] = {
        "pgbench-1": partial(pgbench, programs, 1),
        "pgbench-4": partial(pgbench, programs, 4),
        "random": partial(fio, ("--ioengine=libaio", "--iodepth=16", "--fdatasync=32")),
        "commits": partial(fio, ("--fdatasync=1",)),
        "bulk": bulk,
    }
    works = {name: works[name] for name in options.only or works}
    plain, mirrored = top / "plain", top / "mirrored"
    figures: dict[tuple[str, str], list[float]] = defaultdict(list)
    async with mirror_nodes(top) as nodes, AsyncExitStack() as stack:
        await sh("mkdir", plain, mirrored)
        await sh("mount", "--bind", await MirrorLog(nodes).begin(64 << 30), mirrored)
        stack.push_async_callback(sh, "umount", "--lazy", mirrored)
        if any(name.startswith("pgbench") for name in works):
            for folder in (plain, mirrored):
                await stack.enter_async_context(database(programs, folder))
        processes = filter(None, (node.client.process for node in nodes))
        pids = dict(zip(("primary", "standby"), (mark.pid for mark in processes), strict=True))
        for _ in range(options.rounds):
            await nodes[0].client.snapshot(GROUP)
            for name, work in works.items():
                count, taken_s = await work(plain, options.seconds)
                figures[name, "plain"].append(count / taken_s)
                before = {role: cpu_s(pid) for role, pid in pids.items()}
                count, taken_s = await work(mirrored, options.seconds)
                figures[name, "mirrored"].append(count / taken_s)
                for role, pid in pids.items():
                    figures[name, role].append(1e6 * (cpu_s(pid) - before[role]) / count)
    medians = {key: statistics.median(values) for key, values in figures.items()}
    for name in works:
        rates = {side: round(medians[name, side]) for side in ("plain", "mirrored")}
        share = round(medians[name, "mirrored"] / medians[name, "plain"], 2)
        cpu_us = {role: round(medians[name, role]) for role in pids}
        emit("mirror", name, **rates, share=share, cpu_us=cpu_us, load=round(os.getloadavg()[0], 1))


def main() -> None:
    """Read the options, and measure in a mount namespace of its own."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3, help="The time of each turn.")
    kinds = ("pgbench-1", "pgbench-4", "random", "commits", "bulk")
    parser.add_argument("--only", nargs="+", choices=kinds)
    options = parser.parse_args()
    if obstacle := postgres.install():
        raise SystemExit(f"error: {obstacle}")
    debian.own_mounts()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        top, home = Path(folder), Path(folder, "programs")
        top.chmod(0o755)
        home.mkdir()
        debian.call("mount", "--bind", postgres.HOME, home)  # where the database's user may enter
        try:
            asyncio.run(measure(top, home / "bin", options))
        finally:
            debian.call("umount", "--lazy", home)


if __name__ == "__main__":
    main()
