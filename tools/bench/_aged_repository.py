"""Add the snapshots of months or years to a restic repository in a folder, without running restic.

Each snapshot gets its own pack and index file, as after `restic backup`. Its blobs are tiny, since
their number slows restic down, and their size does not. The format is that of restic's
`doc/design.rst`.
"""

import hashlib
import json
import os
import struct
import subprocess
from base64 import b64decode
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from meshswarm.features.backup.decide.snapshots import MARK
from meshswarm.features.backup.decide.wal import DAY_MS, Batch
from meshswarm.features.backup.leader.shipping import SHIP_S
from meshswarm.model.backup import backup_id

SHIPMENTS_A_DAY = int(86_400 / SHIP_S)

CHANGED_BLOBS = 20
"""How many new pieces of data a night's backup of a volume has."""


def shipment(number: int, first_ms: int) -> Batch:
    """Return a shipment of a database that is always written to, and fills one batch a day."""
    day, until_ms = number // SHIPMENTS_A_DAY, first_ms + int(1_000 * SHIP_S) * (number + 1)
    start = day * SHIPMENTS_A_DAY
    return Batch(line="old", timeline=1, start=start, end=number + 1, until_ms=until_ms)


class AgedRepository:
    """Writes snapshots with the tags of the cluster `series`."""

    def __init__(self, folder: Path, password: str, series: str) -> None:
        command = ["restic", f"--repo={folder}", "--no-cache", "--no-lock", "-q", "cat"]
        variables = os.environ | {"RESTIC_PASSWORD": password}
        key = json.loads(subprocess.check_output([*command, "masterkey"], env=variables))
        self._folder, self._tags = folder, (MARK, f"cluster={series}")
        self._cipher, self._mac = algorithms.AES(b64decode(key["encrypt"])), key["mac"]
        self._pads = Cipher(algorithms.AES(b64decode(self._mac["k"])), modes.ECB()).encryptor()

    def add_backups(self, times_ms: Sequence[int], volumes: int = 1) -> None:
        """Add a backup of the volumes and the state for each time."""
        for at_ms in times_ms:
            backup = f"backup={backup_id(at_ms)}"
            for number in range(volumes):
                self._add(at_ms, (backup, f"data=old-{number}"), CHANGED_BLOBS)
            self._add(at_ms, (backup, "state"), 1)

    def add_wal(self, days: int, until_ms: int) -> None:
        """Add all shipments of WAL in these days."""
        for number in range(days * SHIPMENTS_A_DAY):
            batch = shipment(number, until_ms - days * DAY_MS)
            self._add(batch.until_ms, (*batch.tags, "data=old-database"), 1)

    def _add(self, at_ms: int, tags: Sequence[str], count: int) -> None:
        pieces = [os.urandom(16) for _ in range(count)]
        time = datetime.fromtimestamp(at_ms // 1_000, UTC).isoformat()
        file = {"name": "file", "type": "file", "mode": 0o600, "mtime": time, "size": 16 * count}
        tree = json.dumps({"nodes": [file | {"content": list(map(_id, pieces))}]}).encode()
        packs = [self._pack("data", pieces), self._pack("tree", [tree])]
        self._write("index", self._sealed(json.dumps({"packs": packs}).encode()))
        snapshot = {"time": time, "tree": _id(tree), "paths": ["/file"], "hostname": "old"}
        text = json.dumps(snapshot | {"tags": [*self._tags, *tags]})
        self._write("snapshots", self._sealed(text.encode()))

    def _pack(self, kind: str, blobs: Sequence[bytes]) -> dict[str, object]:
        """Write a pack, and return its entry for the index."""
        body, header, entries = b"", b"", []
        for blob in blobs:
            key, sealed = _id(blob), self._sealed(blob)
            entries.append({"id": key, "type": kind, "offset": len(body), "length": len(sealed)})
            header += struct.pack("<?I", kind == "tree", len(sealed)) + bytes.fromhex(key)
            body += sealed
        header = self._sealed(header)
        name = self._write("data", body + header + struct.pack("<I", len(header)))
        return {"id": name, "blobs": entries}

    def _sealed(self, plain: bytes) -> bytes:
        nonce = os.urandom(16)
        data = Cipher(self._cipher, modes.CTR(nonce)).encryptor().update(plain)
        key = b64decode(self._mac["r"]) + self._pads.update(nonce)
        return nonce + data + Poly1305.generate_tag(key, data)

    def _write(self, kind: str, content: bytes) -> str:
        name = _id(content)
        folder = self._folder / kind / (name[:2] if kind == "data" else "")
        folder.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)
        return name


def _id(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
