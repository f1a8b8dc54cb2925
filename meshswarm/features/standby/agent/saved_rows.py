"""Keep a node's rows of volume groups, and the promises that it got, for its next process."""

import errno
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

from meshswarm.agent.saved.state_file import ContactFile
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file, sync_folder
from meshswarm.model.volume_group import VolumeGroup

log = logging.getLogger(__name__)


class SavedRows:
    """The files in one folder. Calls block."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._file = folder, folder / "sets"

    def load(self) -> dict[str, VolumeGroup]:
        """Return the rows by their ids."""
        try:
            rows = codec.decode(self._file.read_bytes(), list[VolumeGroup], lenient=True)
        except FileNotFoundError:
            return {}
        except (OSError, codec.Undecodable) as error:  # without rows, this node promises nothing
            log.warning("cannot read the saved volume groups: %s", error)
            return {}
        return {row.id: row for row in rows}

    def save(self, rows: Mapping[str, VolumeGroup]) -> None:
        """Replace the rows. Raises `OSError`."""
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        try:
            replace_file(self._file, codec.encode(list(rows.values()), list[VolumeGroup]))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            # A full disk must not keep the groups here. Without a file, the next process waits for
            # a manager, and so cannot act on outdated rows either.
            self._file.unlink(missing_ok=True)
            sync_folder(self._folder)
        for path in self._folder.glob("*.renewed"):
            if path.stem not in rows:
                path.unlink()

    def renewals(self, group_ids: Iterable[str]) -> dict[str, int]:
        """Return the renewals that an earlier process has noted while it had no manager."""
        noted = {key: ContactFile(self._folder / f"{key}.renewed").load() for key in group_ids}
        return {key: at_ms for key, at_ms in noted.items() if at_ms is not None}

    def save_renewals(self, renewed_ms: Mapping[str, int]) -> None:
        """Note when the standbys of each volume group last promised."""
        try:
            for group_id, at_ms in renewed_ms.items():
                ContactFile(self._folder / f"{group_id}.renewed").save(at_ms)
        except OSError as error:
            log.warning("cannot note the promises of standbys: %s", error)
