"""What is encrypted for one place with one key opens only there and only with it."""

import pytest

from meshswarm.errors import Corrupt
from meshswarm.formats.encryption.key_file import OVERHEAD_BYTES, DataKey, KeyRing

KEY = DataKey(bytes(range(32)))


def test_data_is_decrypted_with_its_key_and_place_only():
    sealed = KEY.encrypt(b"a secret", b"entry 7")
    assert b"secret" not in sealed
    assert len(sealed) == len(b"a secret") + OVERHEAD_BYTES
    assert KEY.decrypt(sealed, b"entry 7") == b"a secret"
    for key, data, place in (
        (KEY, sealed, b"entry 8"),
        (DataKey.random(), sealed, b"entry 7"),
        (KEY, sealed[:-1] + bytes([sealed[-1] ^ 1]), b"entry 7"),
        (KEY, sealed[:20], b"entry 7"),
        (KEY, b"", b"entry 7"),
    ):
        with pytest.raises(Corrupt, match="was not encrypted with this key"):
            key.decrypt(data, place)


def test_equal_data_is_never_encrypted_to_equal_bytes():
    assert KEY.encrypt(b"x", b"") != KEY.encrypt(b"x", b"")


def test_a_ring_finds_keys_by_ids_that_follow_from_them():
    other = DataKey.random()
    ring = KeyRing((KEY, other))
    assert ring.find(DataKey(KEY.secret).id) == KEY
    assert ring.find(b"unknown.") is None
    assert KEY.secret.hex() not in repr(ring)
    assert repr(KEY.secret) not in repr(ring)


def test_a_small_file_names_its_key_and_is_bound_to_its_place():
    ring = KeyRing((DataKey.random(), KEY))
    content = KEY.sealed(b"a secret", b"state")
    assert b"secret" not in content
    assert ring.opened(content, b"state") == b"a secret"
    assert ring.opened(b"of an earlier release", b"state") == b"of an earlier release"
    for other, place in ((ring, b"record"), (KeyRing(ring.keys[:1]), b"state")):
        with pytest.raises(Corrupt):
            other.opened(content, place)
    with pytest.raises(Corrupt):
        ring.opened(content[:12], b"state")
