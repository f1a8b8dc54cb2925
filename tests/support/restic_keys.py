"""A key that opens a repository at once. restic's own take half a second for each command."""

import hashlib
import json
import os
import subprocess
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305


def use_cheap_key(repository: Path, passphrase: str) -> None:
    """Replace the one key file of the repository. The passphrase stays the same."""
    read = ["restic", "--no-cache", "--no-lock", "--quiet", "-r", repository, "cat", "masterkey"]
    master = subprocess.check_output(read, env={**os.environ, "RESTIC_PASSWORD": passphrase})
    key = _key_file(master, passphrase)
    [old] = (repository / "keys").iterdir()
    old.with_name(hashlib.sha256(key).hexdigest()).write_bytes(key)
    old.unlink()


def _key_file(master: bytes, passphrase: str) -> bytes:
    salt, nonce = os.urandom(64), os.urandom(16)
    key = hashlib.scrypt(passphrase.encode(), salt=salt, n=2, r=1, p=1)
    sealed = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(master)
    pad = Cipher(algorithms.AES(key[32:48]), modes.CTR(nonce)).encryptor().update(bytes(16))
    data = nonce + sealed + Poly1305.generate_tag(key[48:] + pad, sealed)
    texts = {"salt": b64encode(salt).decode(), "data": b64encode(data).decode()}
    return json.dumps({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, **texts}).encode()
