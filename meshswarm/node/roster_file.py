"""Keep the newest roster in the data directory, for the next start."""

from pathlib import Path

from attrs import frozen

from meshswarm.errors import Corrupt
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.node.start import StoredRoster

FILE = "roster"


@frozen
class RosterFile:
    """The file `roster` in a node's data directory."""

    directory: Path

    def load(self) -> StoredRoster | None:
        """Return the roster; None if this node has never had one.

        :raises Corrupt: if the file cannot be read.
        """
        file = self.directory / FILE
        try:
            return codec.decode(file.read_bytes(), StoredRoster, lenient=True)
        except FileNotFoundError:
            return None
        except codec.Undecodable as error:
            raise Corrupt(
                "the file that names the managers cannot be read",
                where=str(file),
                hint="remove the file: the node then starts with the managers in its settings file",
            ) from error

    def save(self, roster: StoredRoster) -> None:
        """Replace the roster durably. Raises `OSError`."""
        replace_file(self.directory / FILE, codec.encode(roster))
