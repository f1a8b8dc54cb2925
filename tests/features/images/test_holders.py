"""What the leader and `image ls` make of the nodes' inventories."""

from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.cli.images import images
from meshswarm.errors import Unavailable
from meshswarm.features.images.holders import find_holders
from meshswarm.features.images.reminders import ImageReminders
from meshswarm.formats import codec
from meshswarm.formats.text_codes import ON_NO_NODE
from meshswarm.mesh.requests import Reply
from meshswarm.model.image import KEEP, Image, ImageName, Inventory
from meshswarm.model.task import TaskState
from meshswarm.store.commands import RetryService
from meshswarm.store.persistent_map import Map
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.images import manifest_of

MANIFEST = manifest_of(b"1")
IMAGE = Image(digest=MANIFEST.digest, manifest=MANIFEST, names=(ImageName(name="app:1"),))
WEB = service("web", image_digest=IMAGE.digest)
WHOLE = Inventory(blobs=tuple(blob.digest for blob in MANIFEST.blobs()))


def state(*tasks):
    return evolve(view([node("a"), node("b")], [WEB], tasks), images=Map({IMAGE.digest: IMAGE}))


class Nodes:
    """Node a has nothing. Node b has the inventory `b`, or is silent if that is None."""

    def __init__(self, b):
        self.b, self.reminded, self.proposed = b, [], []
        self.leader = ImageReminders(self.propose, self.reach)

    async def propose(self, command):
        self.proposed.append(command)

    async def reach(self, node_id):
        async def call(method, body, *, timeout_s):
            inventory = self.b if node_id == "id-b" else Inventory()
            if inventory is None:
                raise Unavailable("no answer")
            if method == KEEP:
                self.reminded.append(node_id)
            return Reply(None, (codec.encode(inventory),))

        return SimpleNamespace(call=call)


@pytest.mark.parametrize(
    ("inventory", "expected"),
    [
        (WHOLE, ("current", ["b"])),
        (Inventory(image_ids=(MANIFEST.config.digest,)), ("current", ["b"])),
        (Inventory(blobs=WHOLE.blobs[:1]), ("missing", [])),
        (None, ("unknown", [])),
    ],
)
async def test_an_image_is_current_only_if_a_node_has_all_of_it(inventory, expected):
    (row,) = images(state(), NOW_MS, await find_holders(state(), Nodes(inventory).reach)).rows
    assert expected == (row["state"], row["held_by"])


async def test_a_keeper_is_reminded_until_it_has_answered():
    nodes = Nodes(None)
    for nodes.b in (None, None, WHOLE, WHOLE):
        await nodes.leader.round(state())
    assert nodes.reminded == ["id-a", "id-b"]


@pytest.mark.parametrize(("message", "retries"), [(f"image {ON_NO_NODE}", 1), ("exit code 1", 0)])
async def test_tasks_that_lacked_an_image_are_retried_once_when_it_is_back(message, retries):
    failed = task(WEB, on=node("a"), state=TaskState.FAILED, id="old", message=message)
    rows, nodes = state(failed, task(WEB, not_before_ms=NOW_MS + 256_000)), Nodes(Inventory())
    await nodes.leader.round(rows)
    assert not nodes.proposed
    nodes.b = WHOLE
    for _ in range(2):
        await nodes.leader.round(rows)
    assert [RetryService(service_id=WEB.id)] * retries == nodes.proposed
