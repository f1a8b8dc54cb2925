"""Describe the folder of one database in a pool: live data, a copy, or old data. Calls block.

It has the layout of `live_volumes`, and these files beside that:

- `folder`: the place of `PGDATA` within the volume
- `server` and `files`: the `Server`, and in a copy the configuration files of the primary
- `name`: the name of a copy
- `login`: in live data, the standby's password
"""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from attrs import frozen

from meshswarm.errors import Conflict
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file, sync_folder
from meshswarm.model.postgres import HELP, Server


@frozen
class GroupFolder:
    """The folder `path`, which may not exist."""

    path: Path

    def create(self) -> None:
        """Create the folder and its layout, durably."""
        for name in ("volumes", "labels", "moving", "scratch"):
            (self.path / name).mkdir(parents=True, exist_ok=True)
        for folder in (self.path, *self.path.parents[:5]):
            sync_folder(folder)

    def create_volume(self, name: str, labels: Mapping[str, str], server: Server) -> None:
        """Create the folder with an empty `PGDATA`."""
        self.create()
        self.save(f"labels/{name}", json.dumps(dict(labels)).encode())
        self.save("folder", server.folder.encode())
        self.save("server", codec.encode(server))
        folder = self.path / "volumes"
        for part in (name, *Path(server.folder).parts):
            (folder := folder / part).mkdir(0o700)
            os.chown(folder, server.uid, server.gid)
            sync_folder(folder.parent)

    def text(self, name: str) -> str:
        """Return the content of one of its files; "" if it has no such file."""
        with suppress(FileNotFoundError):
            return (self.path / name).read_text(encoding="utf-8")
        return ""

    def save(self, name: str, data: bytes) -> None:
        """Write one of its files durably, unless it has this content."""
        path = self.path / name
        if not path.exists() or path.read_bytes() != data:
            replace_file(path, data)

    def move(self, target: Path) -> None:
        """Rename the folder durably."""
        target.parent.mkdir(exist_ok=True)
        self.path.rename(target)
        for folder in {target.parent, self.path.parent}:
            sync_folder(folder)

    def volumes(self) -> list[Path]:
        """Return the folder of its volume, if it has one."""
        return sorted(self.path.glob("volumes/*"))

    def labels(self) -> dict[str, str]:
        """Return the labels of its volume."""
        return dict(json.loads(self.text(f"labels/{self.data().volume.name}")))

    def data(self) -> DataFolder:
        """Return its `PGDATA`."""
        if not (volumes := self.volumes()):
            raise FileNotFoundError(f"{self.path} has no volume")
        return DataFolder(volumes[0], self.text("folder") or ".")

    def choose_folder(self, folder: str) -> None:
        """Note where a new task has `PGDATA`. Raises `Conflict` if the database is elsewhere."""
        data = self.data()
        if data.read("PG_VERSION") and not DataFolder(data.volume, folder).read("PG_VERSION"):
            said = f"its database is in {data.folder} of the volume, but it would start in {folder}"
            raise Conflict(said, hint=HELP)
        self.save("folder", folder.encode())

    def server(self) -> Server:
        """Return the server that has last run on the primary's data."""
        return codec.decode((self.path / "server").read_bytes(), Server, lenient=True)

    def save_files(self, files: Mapping[str, bytes]) -> None:
        """Store the primary's configuration files."""
        self.save("files", codec.encode(dict(files), dict[str, bytes]))

    def make_plain(self) -> None:
        """Turn a copy whose server has ended into data on which a task can start."""
        data = self.data()
        data.configure(codec.decode((self.path / "files").read_bytes(), dict[str, bytes]))
        for name in ("promote", "standby.signal"):
            data.remove(name)
