"""A volume's files survive the way through a tar stream, with and without the engine's folders."""

import os
import secrets
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from unittest.mock import AsyncMock

import docker
import pytest
from docker.utils import version_lt

from meshswarm.agent.volumes import folders
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.errors import Conflict, NotFound, Unavailable
from meshswarm.features.volume_transfers.agent.steps import MOVE_LABEL, TransferStep, sent, verified
from meshswarm.ids import ClusterId, NodeId
from meshswarm.mesh.requests import Chunk
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from tests.support.docker_engine import require
from tests.support.volume_files import facts_of, fill

pytestmark = [pytest.mark.docker, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]


class Pair:
    """A volume with files, and an empty one."""

    def __init__(self, api: docker.APIClient, is_direct: bool) -> None:
        own = secrets.token_hex(6)
        self.old, self.new, self._is_direct = f"old-{own}", f"new-{own}", is_direct
        self.data = VolumeData("", ClusterId(own), NodeId(own), "n1")
        self.source = Path(api.create_volume(self.old)["Mountpoint"])
        self.target = Path(api.create_volume(self.new)["Mountpoint"])
        fill(self.source)

    async def chunks(self) -> list[Chunk]:
        return [chunk async for chunk in sent(self.data, self.old)]

    async def receive(self, chunks: list[Chunk]) -> None:
        async def stream() -> AsyncIterator[Chunk]:
            for chunk in chunks:
                yield chunk

        await self.data.write(self.new, verified(stream(), lambda _: None))

    def assert_equal(self) -> None:
        exact = self._is_direct
        assert facts_of(self.source, is_exact=exact) == facts_of(self.target, is_exact=exact)


@pytest.fixture(params=[True, False], ids=["folders", "engine"])
def pair(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    require()
    monkeypatch.setattr(folders, "is_possible", lambda: request.param)
    with docker.from_env().api as api:
        made = Pair(api, request.param)
        yield made
        made.data.close()
        api.remove_volume(made.old)
        api.remove_volume(made.new)


async def test_a_copy_keeps_every_kind_of_file(pair: Pair) -> None:
    await pair.receive(await pair.chunks())
    pair.assert_equal()


async def test_the_usual_engine_lists_the_volumes_that_restores_retain(pair):
    await pair.data.create_retained(name := f"{pair.old}.before-x-1")
    try:
        assert [name] == await pair.data.own_names()
    finally:
        await pair.data.remove(name)


@pytest.mark.parametrize("pair", [True], indirect=True)
async def test_dockers_prune_spares_retained_data_and_a_removal_deletes_it(pair):
    name = f"{pair.old}.before-x-1"
    await pair.data.create_retained(name)
    await pair.data.create_own(other := f"{pair.old}.restore-x-1")
    try:
        await pair.data.replace(name, pair.old)
        folder = await pair.data.folder_of(name)
        with docker.from_env().api as api:
            labels = [f"{key}={value}" for key, value in (await pair.data.labels(name)).items()]
            named = {} if version_lt(api.api_version, "1.42") else {"all": True}
            assert [other] == api.prune_volumes({"label": labels, **named})["VolumesDeleted"]
        await pair.data.replace(pair.new, name)
        pair.assert_equal()
    finally:
        await pair.data.remove(name)
    assert not folder.exists()


async def test_each_way_reads_the_archives_of_the_other(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    chunks, was_direct = await pair.chunks(), folders.is_possible()
    monkeypatch.setattr(folders, "is_possible", lambda: not was_direct)
    pair.data.close()
    pair.data = VolumeData("", ClusterId(pair.new), NodeId(pair.new), "n2")
    await pair.receive(chunks)
    assert facts_of(pair.source, is_exact=False) == facts_of(pair.target, is_exact=False)


async def test_replacing_drops_the_old_files_and_can_be_repeated(pair: Pair) -> None:
    before = facts_of(pair.source, is_exact=False)
    (pair.target / "outdated").touch()
    for _ in range(2):
        await pair.data.replace(pair.new, pair.old)
    await pair.data.empty(pair.old)
    assert before == facts_of(pair.target, is_exact=False)


async def test_a_changed_or_unfinished_stream_is_refused(pair: Pair) -> None:
    chunks = await pair.chunks()
    with pytest.raises(Unavailable, match="differs"):
        await pair.receive(chunks[:3])
    await pair.data.empty(pair.new)
    chunks[3] = Chunk(None, (bytes(len(chunks[3].payloads[0])),))
    with pytest.raises(Unavailable, match="differs"):
        await pair.receive(chunks)


async def test_a_move_does_not_end_if_an_earlier_volume_was_pruned_meanwhile(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = f"{pair.new}-1", f"{pair.new}-2"

    async def receive(name: str) -> None:
        await pair.data.create(name, {MOVE_LABEL: "m"})
        if name == second:
            await pair.data.remove(first)

    move = VolumeTransfer(
        id="m",
        kind=TransferKind.MOVE,
        names=(first, second),
        source=NodeId("n2"),
        target=NodeId("n1"),
        phase=TransferPhase.COPYING,
    )
    step = TransferStep(move, pair.data, AsyncMock(), AsyncMock())
    monkeypatch.setattr(step, "_receive", receive)
    try:
        with pytest.raises(Unavailable, match=f"copy of {first} was removed"):
            await step.take()
    finally:
        await pair.data.remove(second)


async def test_a_full_disk_is_a_lasting_failure(pair: Pair) -> None:
    chunks = await pair.chunks()
    folders._run("mount", "-t", "tmpfs", "-o", "size=256k", "small", str(pair.target))
    try:
        with pytest.raises(Conflict, match=r"full|no space"):
            await pair.receive(chunks)
    finally:
        folders._run("umount", str(pair.target))


async def test_a_reader_may_leave_early_and_a_missing_volume_is_not_created(pair: Pair) -> None:
    async with pair.data.reading(pair.old) as pieces:
        await anext(pieces)
    with pytest.raises(NotFound):
        await anext(sent(pair.data, f"{pair.old}-not"))
