"""The peer of `bench mirror`: ext4 on QEMU's mirror, whose copy is written through to its disk."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from tests.support.mirrors import sh, until

PROGRAMS = ("qemu-storage-daemon", "nbdfuse")
"""Debian has them in `qemu-system-common` and `libnbd-bin`."""

_JOB = {"job-id": "job", "device": "own", "target": "far", "sync": "none"}


@asynccontextmanager
async def _running(*command: str | Path) -> AsyncIterator[None]:
    process = await asyncio.create_subprocess_exec(*command)
    try:
        yield
    finally:
        if process.returncode is None:  # nbdfuse ends with its mount
            process.kill()
        await process.wait()


async def _begin_mirror(monitor: Path) -> None:
    reader, writer = await asyncio.open_unix_connection(monitor)
    mirror = {"execute": "blockdev-mirror", "arguments": _JOB | {"copy-mode": "write-blocking"}}
    writer.write(b'{"execute": "qmp_capabilities"}' + json.dumps(mirror).encode())
    while b"BLOCK_JOB_READY" not in (line := await reader.readuntil()):
        if b'"error"' in line:
            raise RuntimeError(f"QEMU refuses the mirror: {line.decode()}")
    writer.close()


@asynccontextmanager
async def qemu_mirror(top: Path, folder: Path) -> AsyncIterator[None]:
    """Mount the mirrored file system at `folder`. Its images and sockets are in `top`."""
    own, copy, device = top / "own.img", top / "copy.img", top / "device"
    await sh("truncate", "--size=4G", own)
    await sh("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", own)
    await sh("cp", "--sparse=always", own, copy)
    await sh("touch", device)
    standby = (
        f"--blockdev=file,node-name=copy,filename={copy}",
        f"--nbd-server=addr.type=unix,addr.path={top}/far",
        "--export=nbd,id=export,node-name=copy,name=copy,writable=on,writethrough=on",
    )
    primary = (
        f"--blockdev=file,node-name=file,filename={own}",
        "--blockdev=raw,node-name=own,file=file",
        f"--blockdev=nbd,node-name=far,server.type=unix,server.path={top}/far,export=copy",
        f"--nbd-server=addr.type=unix,addr.path={top}/near",
        "--export=nbd,id=export,node-name=own,name=own,writable=on",
        f"--chardev=socket,id=monitor,path={top}/monitor,server=on,wait=off",
        "--monitor=chardev=monitor",
    )
    async with AsyncExitStack() as stack:
        for options, socket in ((standby, "far"), (primary, "monitor")):
            await stack.enter_async_context(_running(PROGRAMS[0], *options))
            await until((top / socket).exists)
        await _begin_mirror(top / "monitor")
        address = f"nbd+unix:///own?socket={top}/near"
        await stack.enter_async_context(_running(PROGRAMS[1], device, address))
        await until(lambda: device.stat().st_size)
        stack.push_async_callback(sh, "umount", "--lazy", device)
        await sh("mount", "-o", "loop,noatime", device, folder)
        stack.push_async_callback(sh, "umount", folder)
        yield
