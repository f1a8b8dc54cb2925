"""Let a host run out of memory while MariaDB commits on a mirrored volume, and print what happened.

Run this only on a host that may hang: `python -m tests.support.mirror_pressure FOLDER ROUNDS`.
The host has the primary and the standby, as it would for two different volume groups.
"""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import asynccontextmanager, suppress
from itertools import pairwise
from pathlib import Path
from subprocess import DEVNULL, PIPE

from tests.support.mirrors import MirrorLog, mirror_nodes, sh, until

SOCKET = "--socket=/run/pressure.sock"
SETTINGS = ("--no-defaults", "--innodb-log-file-size=16M", "--skip-grant-tables")
INSERT = b"insert into shop.orders values (null, repeat('x', 4000)); select last_insert_id();\n"

HEARTBEAT = "/run/pressure.beat"
"""Exists while memory is short, and is touched with each commit."""

HOG = """
import time
taken = []
while True:
    taken.append(b"x" * (4 << 20))
    time.sleep(0.02)
"""


@asynccontextmanager
async def running(*command, **pipes):
    process = await asyncio.create_subprocess_exec(*command, start_new_session=True, **pipes)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def ask(statement):
    return await sh("mariadb", "--no-defaults", SOCKET, "-Ne", statement, succeeds=(0, 1))


@asynccontextmanager
async def database(folder):
    server = ("mariadbd", *SETTINGS, f"--datadir={folder}/db", "--user=root", "--skip-networking")
    async with running(*server, SOCKET) as process:
        await until(lambda: ask("select 1"))
        yield process


async def order(confirmed):
    """Commit rows, and note the number and the time of each, until one fails."""
    client = ("mariadb", "--no-defaults", SOCKET, "--unbuffered", "-N")
    async with running(*client, stdin=PIPE, stdout=PIPE, stderr=DEVNULL) as session:
        while True:
            session.stdin.write(INSERT)
            if not (line := await session.stdout.readline()):
                return
            confirmed.append((int(line), time.monotonic()))
            os.utime(HEARTBEAT)


async def exhaust_memory(folder, rounds, confirmed):
    """Start programs that grow until the kernel kills them, beside a writer that never syncs."""
    bulk = f"while dd if=/dev/zero of={folder}/big bs=1M count=400 status=none; do :; done"
    async with running("sh", "-c", bulk):
        for _ in range(rounds):
            await sh("choom", "-n", "1000", "--", sys.executable, "-c", HOG, succeeds=[-9])
            await until(lambda before=len(confirmed): len(confirmed) > before + 10)  # noqa: B008


async def main(top, rounds):
    confirmed = []
    async with mirror_nodes(top) as (a, b):
        log = MirrorLog([a, b])
        folder = await log.begin(20 << 30)
        (folder / "db").mkdir()
        async with database(folder) as server:
            await ask("create database shop; create table shop.orders (id serial, note blob)")
            server.terminate()  # new files of InnoDB survive no crash before their first checkpoint
            await server.wait()
        async with database(folder), asyncio.TaskGroup() as tasks:
            await sh("touch", HEARTBEAT)
            tasks.create_task(order(confirmed), name="orders")
            await exhaust_memory(folder, rounds, confirmed)
            report, process = await a.client.report(), a.client.process
            groups = Path(f"/proc/{process.pid}/cgroup").read_text()  # noqa: ASYNC240
            os.kill(process.pid, signal.SIGKILL)
        await sh("rm", HEARTBEAT)
        async with database(await log.take_over("b")):
            last = confirmed[-1][0]
            found = int(await ask(f"select count(*) from shop.orders where id <= {last}"))
            check = await ask("check table shop.orders extended")
    times = [at for _, at in confirmed]
    result = {
        "volume": report.groups[log.group].volume,
        "confirmed": len(confirmed),
        "found": found,
        "check": check.split()[-1],
        "longest_pause_s": round(max(end - start for start, end in pairwise(times)), 1),
        "has_scope": ".scope" in groups,
        "refused_guards": report.refused_guards,
        "warnings": report.groups[log.group].warnings,
    }
    sys.stdout.write(json.dumps(result) + "\n")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))
