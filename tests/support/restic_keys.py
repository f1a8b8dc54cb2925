"""A key that opens a repository at once. restic's own take half a second for each command."""

import hashlib
import json
import os
import re
import subprocess
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from meshswarm.cli.manual import read_pages, text_of
from meshswarm.features.backup.repository import _for_nodes


def use_cheap_key(repository: Path, passphrase: str) -> None:
    """Replace the one key file of the repository. The passphrase stays the same."""
    [old] = (repository / "keys").iterdir()
    _add_key(repository, passphrase, passphrase)
    old.unlink()


def create_cheap_repository(repository: Path, passphrase: str) -> None:
    """Create an empty repository, in which `backup enable` also finds the key of the nodes."""
    _restic(repository, passphrase, "init")
    use_cheap_key(repository, passphrase)
    config = json.loads(_restic(repository, passphrase, "cat", "config"))
    _add_key(repository, passphrase, _for_nodes(passphrase.encode(), config["id"]).decode())


def clean_up_recipes() -> list[str]:
    """Return the manual's scripts that delete the backups before `$limit`, and superseded WAL."""
    return re.findall(r"^restic snapshots --json[^`]*", text_of("backup", read_pages()), re.M)


def _restic(repository: Path, passphrase: str, *words: str) -> bytes:
    command = ["restic", "--no-cache", "--no-lock", "--quiet", "-r", str(repository), *words]
    return subprocess.check_output(command, env={**os.environ, "RESTIC_PASSWORD": passphrase})


def _add_key(repository: Path, passphrase: str, password: str) -> None:
    key = _key_file(_restic(repository, passphrase, "cat", "masterkey"), password)
    (repository / "keys" / hashlib.sha256(key).hexdigest()).write_bytes(key)


def _key_file(master: bytes, passphrase: str) -> bytes:
    salt, nonce = os.urandom(64), os.urandom(16)
    key = hashlib.scrypt(passphrase.encode(), salt=salt, n=2, r=1, p=1)
    sealed = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(master)
    pad = Cipher(algorithms.AES(key[32:48]), modes.CTR(nonce)).encryptor().update(bytes(16))
    data = nonce + sealed + Poly1305.generate_tag(key[48:] + pad, sealed)
    texts = {"salt": b64encode(salt).decode(), "data": b64encode(data).decode()}
    return json.dumps({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, **texts}).encode()
