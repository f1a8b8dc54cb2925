"""A backup opens with its own passphrase or key file only, and any change of it is noticed."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.cluster.consensus.state_hash import state_fingerprint
from meshswarm.errors import Corrupt, Denied, Invalid, MeshswarmError
from meshswarm.features.backup.file import BackupReader, BackupWriter, Contents, Ending
from meshswarm.features.backup.keys import BackupSecret, Effort, keys_of, new_keys
from meshswarm.features.backup.leader import key_process
from meshswarm.ids import ClusterId, Index, Term
from meshswarm.store.view_encoding import view_of_slices, view_slices
from tests.support.fake_cluster import cluster_of

KEY_FILE = BackupSecret.key_file(b"k" * 32)
PASSPHRASE = BackupSecret.passphrase(b"correct horse")
QUICK = Effort(operations=1, memory_bytes=8192)
VIEW = cluster_of("n1", "n2", "n3")
CONTENTS = Contents(
    cluster_id=ClusterId("c"),
    index=VIEW.index,
    term=Term(3),
    at_ms=1_700_000_000_000,
    manager="n1",
    version="0.2.0",
)


def written(secret: BackupSecret = KEY_FILE, slices: tuple[bytes, ...] | None = None) -> bytes:
    """A backup of these slices, or of `VIEW`."""
    out = io.BytesIO()
    writer = BackupWriter(out, *new_keys(secret, QUICK), CONTENTS)
    for part in view_slices(VIEW) if slices is None else slices:
        writer.add(part)
    writer.end()
    assert writer.size == len(out.getvalue())
    return out.getvalue()


def read(
    data: bytes, secret: BackupSecret = KEY_FILE
) -> tuple[Contents, list[bytes], Ending | None]:
    reader = BackupReader(io.BytesIO(data), secret)
    return reader.contents, list(reader.slices()), reader.ending


WHOLE = written()


@pytest.mark.parametrize("secret", [KEY_FILE, PASSPHRASE])
def test_a_backup_has_the_state_and_its_fingerprint(secret: BackupSecret) -> None:
    contents, slices, ending = read(written(secret), secret)
    assert CONTENTS == contents
    assert VIEW == view_of_slices(slices)
    assert ending is not None
    assert state_fingerprint(VIEW).digest == ending.fingerprint


def test_nothing_else_opens_it() -> None:
    with pytest.raises(Denied, match="another key file"):
        read(WHOLE, BackupSecret.key_file(b"x" * 32))
    with pytest.raises(Denied, match="opened with a key file"):
        read(WHOLE, PASSPHRASE)
    with pytest.raises(Denied, match="opened with a passphrase"):
        read(written(PASSPHRASE), KEY_FILE)
    with pytest.raises(Denied, match="another passphrase"):
        read(written(PASSPHRASE), BackupSecret.passphrase(b"correct hose"))
    for content in (b"", b"k" * 31, b"k" * 5000):
        with pytest.raises(Invalid):
            BackupSecret.key_file(content)
    with pytest.raises(Invalid):
        BackupSecret.passphrase(b"")


def test_a_file_that_is_no_backup_is_named_as_such() -> None:
    for data in (b"", b"meshsnp3" + bytes(100), b"hello"):
        with pytest.raises(Invalid, match="not a backup"):
            read(data)


def test_two_backups_of_one_state_share_nothing_but_their_beginning() -> None:
    first, second = WHOLE, written()
    assert first[:12] == second[:12]
    assert not any(first[at : at + 8] in second for at in range(200, len(first) - 8, 8))


@given(st.integers(0, len(WHOLE) - 1), st.integers(1, 255))
def test_every_changed_byte_is_noticed(at: int, by: int) -> None:
    data = bytearray(WHOLE)
    data[at] ^= by
    with pytest.raises(MeshswarmError) as caught:
        read(bytes(data))
    assert isinstance(caught.value, Corrupt | Denied | Invalid)


@given(st.integers(0, len(WHOLE) - 1))
def test_every_missing_end_is_noticed(end: int) -> None:
    with pytest.raises((Corrupt, Invalid)):
        read(WHOLE[:end])


def frames(data: bytes) -> tuple[bytes, list[bytes]]:
    """What precedes the frames, and the frames with their lengths."""
    at = 12 + int.from_bytes(data[8:12], "big") + 24
    start, found = data[:at], []
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4], "big")
        found.append(data[at:end])
        at = end
    return start, found


def test_slices_cannot_be_dropped_swapped_repeated_or_followed() -> None:
    start, (contents, one, two, end) = frames(written(slices=(b"one", b"two")))
    whole = (contents, one, two, end)
    assert [b"one", b"two"] == read(start + b"".join(whole))[1]
    for wrong in (
        (contents, one, end),
        (contents, two, one, end),
        (contents, one, one, two, end),
        (contents, one, two),
        (*whole, one),
        (*whole, b"x"),
    ):
        with pytest.raises(Corrupt):
            read(start + b"".join(wrong))
    assert Index(VIEW.index) == CONTENTS.index


@pytest.mark.slow
async def test_the_leader_derives_keys_outside_its_own_process() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr("nacl.pwhash.argon2id.kdf")
        lock, keys = await key_process.derive_keys(PASSPHRASE)
    assert (keys, Effort().memory_bytes) == (keys_of(PASSPHRASE, lock), lock.memory_bytes)


async def test_a_killed_derivation_names_its_need_of_memory(monkeypatch) -> None:
    monkeypatch.setattr(key_process, "PROGRAM", ("sh", "-c", "kill -KILL $$"))
    with pytest.raises(MeshswarmError, match="256 MiB of memory: exit code -9"):
        await key_process.derive_keys(PASSPHRASE)
