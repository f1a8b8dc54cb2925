"""What `prune` chooses, what a manager refuses, and the question before a removal."""

import io
from functools import partial

import pytest
from attrs import evolve

from meshswarm.cli.disks import pruning
from meshswarm.cli.disks.pruning import unused
from meshswarm.cli.disks.volume_copies import ClusterVolumes
from meshswarm.cluster.agents.node_method import NodeCall
from meshswarm.errors import Conflict, Denied, MeshswarmError, NotFound
from meshswarm.features.volume_transfers.decide import holder_of
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.disk_use import REMOVE_METHOD, Holder, Item, ItemKind, RemoveRequest
from meshswarm.model.image import Image, ImageName
from meshswarm.model.job import JobSpec
from meshswarm.model.service import Mode, ServiceSpec, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_transfer import TransferKind
from meshswarm.node.leader_features import METHODS
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutService, PutStack
from meshswarm.store.lookups.disks import Needs
from meshswarm.store.lookups.volume_transfers import node_with
from meshswarm.store.lookups.volumes import RESTORED
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.volumes import BeginTransfer, ForgetVolumes, HoldVolumes
from meshswarm.store.view import Table, View
from tests.control.scheduling.test_low_disks import two_nodes
from tests.support.fake_cluster import then, with_task
from tests.support.images import manifest_of

N1, N2 = NodeId("idn1"), NodeId("idn2")
ADMIN = Access()
DIGEST = f"sha256:{'d' * 64}"


def image(name: str) -> Item:
    return Item(kind=ItemKind.IMAGE, id=f"sha256:{'1' * 64}", names=(name,), is_pulled=True)


def volume(name: str) -> Item:
    return Item(kind=ItemKind.VOLUME, id=name, is_own=True, size_bytes=5)


def task(name: str, source: str) -> TaskSpec:
    return TaskSpec(image=name, mounts=(Mount(kind=MountKind.VOLUME, source=source, target="/d"),))


def held(view: View, *names: str) -> View:
    hold = HoldVolumes(service="gone", slot="1", node_id=N1, names=names, placed_at=view.index)
    return then(view, hold)


def cluster() -> View:
    """A service that was updated and has no replicas, a job, and volumes of a removed service."""
    db = ServiceSpec(name="db", replicas=0, task=task("db:1", "old").pinned(DIGEST))
    nightly = ServiceSpec(
        name="s_nightly", stack="s", mode=Mode.REPLICATED_JOB, task=task("tool", "dumps")
    )
    return then(
        held(two_nodes(), "external", "moving"),
        PutService(spec=db),
        PutService(spec=evolve(db, task=task("db:2", "data-{{.Task.Slot}}"))),
        PutStack(
            spec=StackSpec(
                name="s", services=(), jobs=(JobSpec(name="s_nightly", stack="s", service=nightly),)
            )
        ),
        BeginTransfer(id="a" * 12, kind=TransferKind.MOVE, names=("moving",), source=N1, target=N2),
    )


def effects(item: Item, *, named: bool = True) -> list[str]:
    view = cluster()
    found = unused(
        view, Needs(view), view.nodes[N1], [item], local_images=False, named_volumes=named
    )
    return [finding.effect for finding in found]


def check(item: Item, access: Access = ADMIN, *, force: bool = False) -> None:
    peer = Peer(name="ann", role=PeerRole.CLIENT, public_key="a" * 40, access=access)
    body = codec.unstructure(RemoveRequest(item=item, force=force))
    call = NodeCall(peer=peer, node_id=N1, method=REMOVE_METHOD, body=body)
    METHODS[REMOVE_METHOD].check(cluster(), call)


@pytest.mark.parametrize(
    ("item", "user"),
    [
        (image("db:2"), "by db"),
        (image(f"db@{DIGEST}"), "a rollback of db"),
        (image("tool:latest"), "nightly"),
        (volume("data-7"), "by db"),
        (volume("old"), "a rollback of db"),
        (volume("dumps"), "nightly"),
        (volume("moving"), "the move of moving from n1 to n2"),
    ],
)
def test_needed_items_are_neither_chosen_nor_let_through(item: Item, user: str) -> None:
    assert effects(item) == []
    with pytest.raises(Conflict, match=user):
        check(item)


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        (image("db:3"), ["unused"]),
        (evolve(image("db:3"), is_pulled=False), ["kept"]),
        (evolve(image("db:3"), holders=(Holder(name="theirs"),)), []),
        (volume("left"), ["unused"]),
        (evolve(volume("nfs"), is_local=False), ["kept"]),
        (evolve(volume("external"), is_own=False), ["kept"]),
        (evolve(volume("theirs"), is_own=False), []),
        (evolve(volume("unnamed"), slot="s.1"), ["unused"]),
    ],
)
def test_only_own_volumes_and_replaceable_images_go(item: Item, expected: list[str]) -> None:
    assert expected == effects(item)


def test_without_all_only_the_unnamed_volumes_of_removed_services_go() -> None:
    of_db = evolve(volume("db.1.x.0"), slot=f"{cluster().service_ids['db']}.1")
    items = (volume("left"), evolve(volume("gone.1.x.0"), slot="s.1"), of_db)
    assert [["kept"], ["unused"], []] == [effects(item, named=False) for item in items]
    with pytest.raises(Conflict, match="needed by db"):
        check(of_db, force=True)


def test_a_renewed_unnamed_volume_is_listed_by_its_name_and_can_go() -> None:
    view = cluster()
    present = evolve(volume("db.1.x.0"), slot=f"{view.service_ids['db']}.1")
    old = evolve(present, id="db.1.y.0", renewal="7")
    assert [[], ["unused"]] == [effects(item, named=False) for item in (present, old)]
    names = ClusterVolumes(view, {N1: [present, old]}).names()
    assert (False, True) == (present.id in names, old.id in names)


def test_a_scheduled_backup_needs_its_volume() -> None:
    view = cluster()
    job = view.find_job("s_nightly")
    saving = evolve(job.spec.service, backup=BackupSpec(volume="saved"))
    view = evolve(
        view, jobs=view.jobs.set(job.id, evolve(job, spec=evolve(job.spec, service=saving)))
    )
    assert Needs(view).of_volume("saved") == ["s_nightly"]


def test_force_overrides_a_rollback_but_no_move() -> None:
    check(volume("old"), force=True)
    with pytest.raises(Conflict):
        check(volume("moving"), force=True)


def test_removals_keep_to_roles_and_stacks() -> None:
    shop = Access(role=AccessRole.DEPLOY, stacks=("shop",))
    check(volume("shop_data"), shop)
    for item, access in (
        (volume("bank_data"), shop),
        (image("db:3"), Access(role=AccessRole.DEPLOY)),
        (volume("shop_data"), Access(role=AccessRole.VIEW)),
        (evolve(volume("theirs"), is_own=False), Access()),
    ):
        with pytest.raises(Denied):
            check(item, access)


def test_a_slot_stays_bound_if_a_task_arrives_right_after_the_removal() -> None:
    spec = ServiceSpec(name="gone", task=task("db", "data"))
    view = then(held(two_nodes(), "data"), PutService(spec=spec))
    view = with_task(view, "gone", 1, "n1", TaskState.PREPARING)
    forget = ForgetVolumes(node_id=N1, names=("data",), if_unused=True)
    assert isinstance(apply_command(view, forget).outcome.error, Conflict)


def test_the_list_tells_a_missing_volume_from_a_silent_node() -> None:
    view = held(two_nodes(), "data-{{.Node.Hostname}}")

    def rows(stored: dict[NodeId, list[Item]]) -> list[object]:
        return [
            (row["size_bytes"], row["use"]) for row in ClusterVolumes(view, stored).listing().rows
        ]

    assert rows({}) == [(None, "unused")]
    assert rows({N1: []}) == [(None, "missing")]
    assert rows({N1: [volume("data-n1")], N2: [volume("forgotten")]}) == [(5, "unused")] * 2


def test_the_list_has_paths_but_not_the_volumes_in_which_nodes_unpack_files() -> None:
    stored = {N1: [volume("meshswarm-files-n1-0123")]}
    rows = ClusterVolumes(held(two_nodes(), "/srv/db"), stored).listing().rows
    assert [(row["volumes"], row["use"]) for row in rows] == [(["/srv/db"], "unused")]


def test_a_restored_volume_is_listed_without_a_service() -> None:
    hold = HoldVolumes(service="data", slot=RESTORED, node_id=N1, names=("data",), placed_at=0)
    copies = ClusterVolumes(then(two_nodes(), hold), {N1: [volume("data")]})
    assert [(row["name"], row["service"]) for row in copies.listing().rows] == [("data", "")]
    assert [copies.document(copy)["slots"] for copy in copies.named("data")] == [[]]


def test_a_slot_from_the_list_is_not_taken_for_a_volume() -> None:
    view = held(two_nodes(), "data", "dumps")
    for find in (holder_of, partial(node_with, named=None, option="--node")):
        with pytest.raises(NotFound, match="is a slot") as refusal:
            find(view, "gone.1")
        assert refusal.value.hint == "name one of its volumes: data, dumps"


def test_only_yes_agrees(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr("sys.stdin", Terminal("y\n\n"))
    pruning._confirm([])
    with pytest.raises(MeshswarmError, match="nothing was removed"):
        pruning._confirm([])


def test_unnamed_volumes_that_went_with_their_service_are_not_listed() -> None:
    view = two_nodes()
    hold = HoldVolumes(
        service="gone",
        slot="1",
        node_id=N1,
        names=(),
        placed_at=view.index,
        unnamed_of=ServiceId("s"),
    )
    view, kept = then(view, hold), evolve(volume("unnamed"), slot="s.1")
    for stored, use in (({}, ["unused"]), ({N1: [kept]}, ["unused"]), ({N1: []}, [])):
        assert use == [row["use"] for row in ClusterVolumes(view, stored).listing().rows]


def test_the_original_of_a_deployed_image_stays_though_it_has_another_id() -> None:
    original = image("db:1")
    names = (ImageName(name="db:1", source_id=original.id),)
    pushed = Image(digest=DIGEST, manifest=manifest_of(b"1"), names=names)
    assert not Needs(cluster()).of(N1, original)
    assert Needs(evolve(cluster(), images=Map({DIGEST: pushed}))).of(N1, original)
    assert Table.IMAGES in pruning.TABLES
