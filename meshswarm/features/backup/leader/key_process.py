"""Derive the keys of a new backup in a process of its own.

A thread is not enough. While libsodium maps 256 MiB for argon2id, every other thread that maps
memory waits. On a busy host that stops the event loop for so long that the leader is replaced.
"""

import sys

from meshswarm.cluster.outbound.command import output_of
from meshswarm.errors import MeshswarmError
from meshswarm.features.backup.keys import BackupSecret, Keys, Lock, new_keys
from meshswarm.formats import codec

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.features.backup.leader.key_process")

DERIVE_S = 120.0


async def derive_keys(secret: BackupSecret) -> tuple[Lock, Keys]:
    """Return the result of `new_keys`. Raises `MeshswarmError` if the process fails."""
    try:
        output = await output_of(PROGRAM, codec.encode(secret), DERIVE_S)
    except MeshswarmError as error:
        failure = "the leader cannot derive the backup's key, which takes 256 MiB of memory"
        raise MeshswarmError(f"{failure}: {error.message}") from error
    return codec.decode(output, tuple[Lock, Keys])


if __name__ == "__main__":
    sys.stdout.buffer.write(
        codec.encode(new_keys(codec.decode(sys.stdin.buffer.read(), BackupSecret)))
    )
