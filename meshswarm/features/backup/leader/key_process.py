"""Derive the keys of a new backup in a process of its own.

A thread is not enough. While libsodium maps 256 MiB for argon2id, every other thread that maps
memory waits. On a busy host that stops the event loop for so long that the leader is replaced.
"""

import asyncio
import subprocess
import sys

from meshswarm.errors import MeshswarmError
from meshswarm.features.backup.keys import Keys, Lock, Secret, new_keys
from meshswarm.formats import codec

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.features.backup.leader.key_process")

DERIVE_S = 120.0


async def derive_keys(secret: Secret) -> tuple[Lock, Keys]:
    """Return the result of `new_keys`. Raises `MeshswarmError` if the process fails."""
    return codec.decode(await asyncio.to_thread(_run, codec.encode(secret)), tuple[Lock, Keys])


def _run(secret: bytes) -> bytes:
    failure = "the leader cannot derive the backup's key, which takes 256 MiB of memory"
    try:
        done = subprocess.run(
            PROGRAM, input=secret, capture_output=True, timeout=DERIVE_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise MeshswarmError(f"{failure}: {error}") from error
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise MeshswarmError(f"{failure}: {last or f'exit code {done.returncode}'}")
    return done.stdout


if __name__ == "__main__":
    sys.stdout.buffer.write(codec.encode(new_keys(codec.decode(sys.stdin.buffer.read(), Secret))))
