"""The identifiers of the domain, as `NewType`s that the type checker keeps apart.

Ids are short lower-case base32 strings. Users may type any unique beginning of an id, of four
characters or more to change the object. The id of a node is derived from its CURVE public key, so
only the owner of the key can claim the id.
"""

import base64
import hashlib
from typing import NewType

ClusterId = NewType("ClusterId", str)
NodeId = NewType("NodeId", str)
ServiceId = NewType("ServiceId", str)
TaskId = NewType("TaskId", str)
JobId = NewType("JobId", str)
ClientId = NewType("ClientId", str)

Term = NewType("Term", int)
"""A Raft term: at least 0, and it only grows (Raft section 5.1)."""

Index = NewType("Index", int)
"""The index of an entry in the Raft log. The first entry has index 1, and 0 means "before the log".
"""

Version = NewType("Version", int)
"""The version of an object: the log index of its last write."""

ID_LENGTH = 13
"""The number of characters in an id: 65 bits in base32."""


def digest_id(*parts: str | bytes | int) -> str:
    """Return the id that these parts determine: 13 characters of [a-z2-7].

    Equal parts give equal ids.
    """
    digest = hashlib.blake2b(digest_size=16)
    for part in parts:
        raw = part if isinstance(part, bytes) else str(part).encode()
        digest.update(len(raw).to_bytes(4, "big"))
        digest.update(raw)
    needed = digest.digest()[:10]  # base32 encodes five bytes at a time, and slowly
    return base64.b32encode(needed).decode().lower()[:ID_LENGTH]


def node_id_of(public_key: bytes) -> NodeId:
    """Return the id of the node or client that owns this CURVE public key (40 bytes of Z85)."""
    return NodeId(digest_id("node", public_key))
