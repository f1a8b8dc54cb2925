"""Write an X25519 key in the notation of age (age-encryption.org/v1), which is Bech32 (BIP 173)."""

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

_DIGITS = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_GENERATOR = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_KEY_DIGITS, _CHECK_DIGITS = 52, 6
_KEY_BYTES, _PADDING_BITS = 32, 4


def identity_of(seed: bytes) -> str:
    """Return the private key `AGE-SECRET-KEY-1...` that consists of these 32 secret bytes."""
    return _written("age-secret-key-", seed).upper()


def recipient_of(seed: bytes) -> str:
    """Return the public key `age1...` for these 32 secret bytes."""
    return _written(
        "age", X25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()
    )


def seed_of(identity: str) -> bytes:
    """Return the bytes from which `identity_of` has made this identity."""
    number = 0
    for digit in identity.lower().rpartition("1")[2][:_KEY_DIGITS]:
        number = number << 5 | _DIGITS.index(digit)
    return (number >> _PADDING_BITS).to_bytes(_KEY_BYTES)


def _written(prefix: str, key: bytes) -> str:
    assert len(key) == _KEY_BYTES, "an X25519 key has 32 bytes"
    digits = _in_base_32(int.from_bytes(key) << _PADDING_BITS, _KEY_DIGITS)
    high, low = zip(*(divmod(ord(letter), 32) for letter in prefix), strict=True)
    check = 1
    for digit in (*high, 0, *low, *digits, *[0] * _CHECK_DIGITS):
        overflow, check = divmod(check << 5 | digit, 1 << 30)
        for bit, term in enumerate(_GENERATOR):
            check ^= term * (overflow >> bit & 1)
    digits += _in_base_32(check ^ 1, _CHECK_DIGITS)
    return prefix + "1" + "".join(_DIGITS[digit] for digit in digits)


def _in_base_32(number: int, length: int) -> list[int]:
    return [number >> 5 * place & 31 for place in reversed(range(length))]
