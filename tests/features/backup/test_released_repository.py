"""The backup repositories of releases since 0.4 are listed, and their parts are restored whole.

`tests/cluster/test_released_data.py` says what they hold, and how they were made.
`tests/features/standby/test_released_postgres.py` restores the databases from their WAL.
"""

import asyncio
import hashlib
import io
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshswarm.actions.backups.rebuilding import saved_state
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.features.backup import repository
from meshswarm.features.backup.agent.fetching import Fetcher
from meshswarm.features.backup.file import BackupReader
from meshswarm.features.backup.keys import BackupSecret
from meshswarm.features.backup.restic import Restic
from meshswarm.model.backup import PLAN, PartKind, Restore
from meshswarm.model.backup_messages import Repository
from meshswarm.model.volume_transfer import staged_name
from meshswarm.store.lookups.backups import newest_first
from meshswarm.store.view_encoding import view_of_slices, view_slices
from tests.support.released_data import PASSPHRASE, facts, last_state, unpack_volumes
from tests.support.volume_files import facts_of

pytestmark = pytest.mark.engines  # CI installs restic for the tests with this marker

STATES = {
    "0.4": (97, "c4e8b212653e85e46103996ef5e6125f"),
    "0.5": tuple(facts("0.5")["saved_state"]),
    "0.6": tuple(facts("0.6")["saved_state"]),
}
"""By release: the last log entry in the newest saved state, and that state's fingerprint."""


@pytest.fixture(scope="module", params=STATES)
def release(request):
    return request.param


@pytest.fixture
def restic(release, tmp_path):
    unpack_volumes(release, tmp_path, "repository", "files")
    access = Repository(url=str(tmp_path / "repository"), password=PASSPHRASE.encode())
    return Restic(access, tmp_path / "work")


@pytest.fixture(scope="module")
def view(release, tmp_path_factory):
    """The last state of the cluster that made the backups."""
    return asyncio.run(last_state(release, tmp_path_factory.mktemp("data")))


async def test_the_nodes_keep_their_key_and_list_each_part(restic, view, tmp_path):
    plan = view.backup_plans[PLAN]
    keys = tmp_path / "repository" / "keys"
    before = sorted(keys.iterdir())
    opened = await repository.open_for(restic, plan.series)
    assert (opened.repository_id, opened.is_new) == (plan.repository_id, False)
    assert sorted(keys.iterdir()) == before
    listed = await repository.snapshots(Restic(opened.repository, restic.folder))
    saved = {}
    for backup in reversed(newest_first(view)):  # a base keeps the tag of its first backup
        for part in backup.parts:
            saved.setdefault(part.snapshot, (backup.id, part.kind is PartKind.STATE))
    assert saved == {x.id[:8]: (x.backup, x.is_state) for x in listed if x.batch is None}


async def test_the_state_comes_back_whole(release, restic, view):
    saved = await saved_state(restic.repository, None)
    reader = BackupReader(io.BytesIO(saved.file), BackupSecret.passphrase(PASSPHRASE.encode()))
    state = view_of_slices(reader.slices())
    digest = hashlib.blake2b(b"".join(view_slices(state)), digest_size=16).hexdigest()
    assert (saved.backup, (state.index, digest)) == (max(view.backups), STATES[release])


async def test_volumes_paths_and_images_come_back_whole(release, restic, view, tmp_path):
    backup, (image,) = view.backups[max(view.backups)], view.images.values()
    parts = tuple(
        part for part in backup.parts if part.kind is not PartKind.STATE and not part.recovery
    )
    names = [part.name for part in parts if part.kind is PartKind.DATA]
    folders = {name: str(tmp_path / "restored" / Path(name).name) for name in names}
    row = Restore(
        id="r", title="t", backup=backup.id, node_id="n", attempt=1, parts=parts, folders=folders
    )
    blobs = set()

    async def adopt(folder):
        digests = (hashlib.sha256(file.read_bytes()).hexdigest() for file in folder.iterdir())
        blobs.update(f"sha256:{digest}" for digest in digests)

    async def has_space(what, data_bytes):
        assert data_bytes > 0, what

    data, space = VolumeData(None, "c", "n", "n1"), SimpleNamespace(require=has_space)
    await Fetcher(data=data, space=space, adopt_blobs=adopt).fetch(restic, row)
    for name in ("shop_data", "shop_uploads", "media"):
        staged = Path(staged_name(str(tmp_path / "restored" / name), row.staging))
        assert facts_of(staged) == facts_of(tmp_path / "files" / name)
    if release == "0.6":
        staged = Path(staged_name(folders["shop_files_unnamed_1"], row.staging))
        assert facts_of(staged) == facts_of(tmp_path / "files" / "unnamed")
    assert blobs == {blob.digest for blob in image.manifest.blobs()}
