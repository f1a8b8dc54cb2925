"""Which nodes get, keep and may read an image."""

import pytest
from attrs import evolve

from meshswarm.actions.images.delivery import chain_of
from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.features.images.leader import check_needs, duties_of, location_of
from meshswarm.model.image import Image, ImageName
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.store.persistent_map import Map
from tests.support.builders import node, service, task, view
from tests.support.images import manifest_of

A, B, C, D, E = (node(name, role=NodeRole.WORKER) for name in "abcde")
MANIFEST = manifest_of(b"1")
DIGEST = MANIFEST.digest


def state(*nodes):
    web = service("web", image_digest=DIGEST)
    image = Image(digest=DIGEST, manifest=MANIFEST, nodes=(A.id, B.id))
    return evolve(view(nodes, [web], [task(web, on=D)]), images=Map({DIGEST: image}))


def keepers(rows):
    return "".join(x.name for x in rows.sorted_nodes() if duties_of(rows, x.id, ()).pinned)


def test_a_late_node_joins_the_end_of_the_chain():
    assert [source.name for source in location_of(state(A, B, C, D), D.id, DIGEST).upstream] == [
        "b",
        "a",
    ]


def test_a_worker_without_a_task_may_not_have_the_image():
    check_needs(state(A, B, C, D), D.id, DIGEST)
    with pytest.raises(Denied):
        check_needs(state(A, B, C, D, E), E.id, DIGEST)


def test_another_node_keeps_the_layers_of_a_keeper_that_is_down():
    assert keepers(state(A, B, C, D, E)) == "abc"
    assert keepers(state(evolve(A, state=NodeState.DOWN), B, C, D, E)) == "abcd"


def test_every_manager_keeps_a_needed_image_although_it_missed_the_push():
    assert keepers(state(A, B, C, D, *map(node, "wxyz"))) == "abwxyz"


def test_a_manager_with_a_low_disk_does_not_count_as_a_copy():
    low = evolve(node("m"), description=evolve(A.description, low_disk="its disk is low"))
    assert keepers(state(A, B, C, D, low)) == "abcm"


def test_a_manager_whose_engine_is_away_drops_no_needed_layer():
    manager = node("m", runtimes=())
    duties = duties_of(state(A, B, manager), manager.id, ())
    assert {blob.digest for blob in MANIFEST.blobs()} == set(duties.unpinned)


@pytest.mark.parametrize(("name", "expected"), [("app", "am"), ("other", "")])
def test_a_service_without_a_digest_needs_the_image_of_its_name(name, expected):
    image = Image(digest=DIGEST, manifest=MANIFEST, names=(ImageName(name="app:latest"),))
    rows = view([A, node("m")], [service("web", image=name)])
    assert expected == keepers(evolve(rows, images=Map({DIGEST: image})))


def test_a_node_without_an_engine_keeps_only_what_was_pushed_to_it():
    b, c = (evolve(node, description=evolve(node.description, runtimes=())) for node in (B, C))
    assert not duties_of(state(A, c), c.id, ()).pinned
    assert DIGEST in duties_of(state(A, b), b.id, ()).pinned


def test_a_node_that_still_counts_as_down_may_fetch_what_it_must_keep():
    returned = state(A, evolve(C, state=NodeState.DOWN))
    assert DIGEST in duties_of(returned, C.id, ()).pinned
    check_needs(returned, C.id, DIGEST)


def test_a_manager_that_has_not_read_its_log_lets_nothing_be_removed():
    with pytest.raises(Unavailable):
        duties_of(view(), A.id, [DIGEST])


def test_an_image_for_another_platform_is_refused():
    with pytest.raises(Invalid, match="app:1 is for linux/s390x, but the nodes are linux/"):
        chain_of(view([A, B]), "app:1", "linux/s390x", None)


def test_a_node_with_a_low_disk_is_left_out():
    low = evolve(A, description=evolve(A.description, low_disk="its disk is low"))
    chain, warnings = chain_of(
        view([low, B, C]), "app", f"linux/{A.description.arch}", [A.id, C.id]
    )
    assert [(C.id, True), (B.id, False)] == list(chain.items())
    assert "a does not get app: its disk is low" in warnings[0]
