"""Keep the first join tokens of a cluster until its first manager leads, and can create them.

`meshswarm cluster init` prints the tokens before the node runs. The file holds their digests, not
their secrets.
"""

from collections.abc import Sequence
from pathlib import Path

from attrs import frozen

from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.store.topics.members import PutJoinToken

FILE = "first-tokens"


@frozen
class FirstTokens:
    """The content of the file."""

    commands: tuple[PutJoinToken, ...]


def save(data_dir: Path, commands: Sequence[PutJoinToken]) -> None:
    """Write the commands for the node's first start.

    :raises MeshswarmError: if the file cannot be written.
    """
    try:
        data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(data_dir / FILE, codec.encode(FirstTokens(tuple(commands))))
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(data_dir)) from error


def load(data_dir: Path) -> tuple[PutJoinToken, ...]:
    """Return the commands that wait for the first leader, and none if the cluster has them."""
    try:
        return codec.decode((data_dir / FILE).read_bytes(), FirstTokens).commands
    except FileNotFoundError:
        return ()


def forget(data_dir: Path) -> None:
    """Delete the file, after the commands were carried out."""
    (data_dir / FILE).unlink(missing_ok=True)
