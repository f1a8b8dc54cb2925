"""Pass a secret to another program as a file that never reaches a disk."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.formats.linux_calls import memfd_create


@contextmanager
def in_memory(content: bytes) -> Iterator[Path]:
    """Yield a path at which this user's programs can read the content."""
    with open(memfd_create("passed"), "wb", buffering=0) as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(content)
        yield Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")
