"""Damage for data whose bytes differ from run to run, such as checksums and ciphertext."""


def flipped(data: bytes, at: int) -> bytes:
    """Return the data with one byte changed. A fixed byte would be no change once in 256 runs."""
    changed = bytearray(data)
    changed[at] ^= 1
    return bytes(changed)
