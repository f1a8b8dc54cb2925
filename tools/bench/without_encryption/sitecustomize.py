"""Python runs this first in the nodes that `tools/bench/encryption.py` starts without encryption.

The stored format stays the same, with zeros in place of nonce and tag, so that nothing but the
cipher makes the difference.
"""

from meshswarm.formats.encryption.key_file import OVERHEAD_BYTES, DataKey


def _not_encrypted(_: DataKey, data: bytes, place: bytes) -> bytes:
    return bytes(OVERHEAD_BYTES) + data


def _not_decrypted(_: DataKey, sealed: bytes, place: bytes) -> bytes:
    return sealed[OVERHEAD_BYTES:]


DataKey.encrypt = _not_encrypted  # type: ignore[method-assign,assignment]
DataKey.decrypt = _not_decrypted  # type: ignore[method-assign,assignment]
