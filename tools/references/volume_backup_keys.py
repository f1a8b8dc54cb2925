"""The meanings of the keys in `volume backups ls -o json`."""

from meshswarm.cli.volumes.spellings import file_row
from tools.references.source import keys_of

SECTIONS = (
    (
        "Kept backup",
        "`volume backups ls`",
        keys_of(file_row),
        {
            "name": "The name for `volume restore`: volume, time, and number of the run",
            "volume": "The saved volume",
            "node": "The node that keeps the file",
            "size_bytes": "The size of the file",
            "created_at": "When the run started",
            "path": "The file on that node",
        },
    ),
)
