"""Derive the client key with which root on a manager uses the cluster.

The key follows from the node's own key, so no further secret is stored. A revoked key never
returns, so a node that is promoted again takes its next key; the data directory has the number.
"""

from hashlib import blake2b
from pathlib import Path

from meshswarm.mesh import keys
from meshswarm.mesh.keys import KeyPair

NUMBER_FILE = "root-key-number"


def root_key(node: KeyPair, number: int) -> KeyPair:
    """Return the node's client key with this number."""
    secret = blake2b(b"root %d" % number, key=keys.raw(node.secret), digest_size=32).digest()
    pair = keys.of_secret(keys.of_raw(secret))
    assert pair is not None, "any 32 bytes are a secret key"
    return pair


def saved_number(data_dir: Path) -> int:
    """Return the number of the key in use; 0 if the data directory has none that can be read."""
    try:
        return int((data_dir / NUMBER_FILE).read_bytes())
    except OSError, ValueError:
        return 0
