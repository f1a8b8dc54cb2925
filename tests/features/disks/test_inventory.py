"""A node lists its volumes in time, however long its engine takes to measure them."""

import threading
from types import SimpleNamespace
from typing import cast

from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.features.disks.agent.inventory import EngineStorage, Inventory
from meshswarm.formats import codec
from meshswarm.mesh.requests import Request, whole_of
from meshswarm.model.disk_use import Item, ItemKind, Items, ListRequest


class SlowStorage(EngineStorage):
    """Measures until `done` is set."""

    def __init__(self) -> None:
        super().__init__("", {})
        self.done = threading.Event()
        self.begun = 0

    def measure(self) -> None:
        self.begun += 1
        self.done.wait()
        self.sizes = {(ItemKind.VOLUME, "data"): 7}

    def volumes(self, only: str = "") -> list[Item]:
        return [Item(kind=ItemKind.VOLUME, id="data")]


async def test_a_slow_measurement_holds_up_no_list_and_runs_once_at_a_time() -> None:
    storage = SlowStorage()
    inventory = Inventory(storage, cast(Runtime, None), dict, "n1", lambda: None)

    async def size(within_s: float) -> int | None:
        body = codec.unstructure(ListRequest(kinds=(ItemKind.VOLUME,), sizes_within_s=within_s))
        [chunk] = [
            chunk async for chunk in inventory.listed(cast(Request, SimpleNamespace(body=body)))
        ]
        return codec.decode(whole_of(chunk), Items).items[0].size_bytes

    assert [await size(0.01), await size(0.01)] == [None, None]
    assert storage.begun <= 1
    storage.done.set()
    assert await size(600.0) == 7
