"""A path of the host binds its slot as a volume does, and shared storage gets one writer."""

import pytest
from attrs import evolve

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.errors import Conflict, Invalid
from meshswarm.features.volume_transfers.decide import plan_move
from meshswarm.model.task import TaskState
from meshswarm.model.volume import HeldVolumes
from meshswarm.store.assignments import SentAssignments, assignments_of
from meshswarm.store.commands import ScaleService
from meshswarm.store.lookups.volumes import RESTORED
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.volumes import BindPaths, ForgetVolumes
from tests.support.builders import commit
from tests.support.one_host import Hosts, on

DB = "volumes: ['/srv/db/:/data']"
NFS = "volumes: {data: {driver_opts: {type: nfs, o: addr=192.0.2.9, device: ':/x'}}}"
LOCAL = "volumes: {data: {}}"
VOLUME = "volumes: ['data:/data']"


@pytest.fixture
def hosts():
    return Hosts()


def assignment(hosts, service="shop_db"):
    (task,) = [t for t in hosts.view.tasks.values() if t.is_live and t.service_name == service]
    return assignments_of(hosts.view, task.node_id)[task.id]


@pytest.mark.parametrize(
    ("leave", "way_out"),
    [(Hosts.drain, "copy /srv/db to another node"), (Hosts.lose, "volume forget /srv/db --node a")],
)
def test_a_service_stays_with_the_path_that_it_writes(hosts, leave, way_out):
    hosts.deploy(db=DB)
    assert hosts.view.held_volumes["shop_db.1"].names == ("/srv/db",)
    (first,) = hosts.where()
    leave(hosts, first)
    assert hosts.where() == {first}
    assert way_out.replace("node a", f"node {first}") in hosts.why("shop_db")


@pytest.mark.parametrize("leave", [Hosts.drain, Hosts.lose])
@pytest.mark.parametrize(
    "db",
    [
        "volumes: ['/srv/db:/data:ro']",
        "volumes: ['/var/run/docker.sock:/s', '/etc/localtime:/t', '/dev/dri:/dev/dri']",
        f"{DB}, x-meshswarm: {{volumes: {{on_lost_node: empty}}}}",
        f"{DB}, x-meshswarm: {{volumes: {{shared_paths: [/srv/]}}}}",
    ],
)
def test_other_paths_bind_nobody(hosts, leave, db):
    hosts.deploy(db=db)
    (first,) = hosts.where()
    leave(hosts, first)
    assert hosts.where() - {first, None}


def test_the_paths_of_a_global_service_are_not_remembered(hosts):
    hosts.deploy(db=f"{DB}, deploy: {{mode: global}}")
    assert not hosts.view.held_volumes


def test_a_slot_starts_where_it_was_bound_and_goes_on_once_the_path_is_forgotten(hosts):
    c = hosts.row("c").id
    hosts.propose(BindPaths(service="shop_db", slot=1, node_id=c, paths=("/srv/db",)))
    again = BindPaths(service="shop_db", slot=1, node_id=hosts.row("b").id, paths=("/srv/db",))
    assert hosts.propose(again).error is None
    hosts.deploy(db=DB)
    assert hosts.where() == {"c"}
    hosts.drain("c")
    assert hosts.propose(ForgetVolumes(node_id=c, names=("/srv/db",))).error is None
    hosts.settle()
    assert hosts.where() < {"a", "b"}


@pytest.mark.parametrize("paths", [(), ("data",), ("/" + "x" * 5_000,)])
def test_only_absolute_paths_are_bound(hosts, paths):
    command = BindPaths(service="shop_db", slot=1, node_id=hosts.row("a").id, paths=paths)
    assert isinstance(hosts.propose(command).error, Invalid)


def test_two_tasks_of_a_slot_never_write_one_path(hosts):
    first = "deploy: {update_config: {order: start-first}}"
    hosts.deploy(db=f"{DB}, {first}")
    running, step = [], hosts.step

    def counted(task):
        step(task)
        running.append(sum(t.status.state is TaskState.RUNNING for t in hosts.view.tasks.values()))

    hosts.step = counted
    hosts.deploy(db=f"{DB}, {first}, user: nobody")
    assert (max(running), running[-1]) == (1, 1)


def test_a_volume_does_not_move_away_from_a_path(hosts):
    hosts.deploy(LOCAL, db=f"volumes: ['data:/data', '/srv/wal:/wal'], {on('a')}")
    with pytest.raises(Conflict, match="also keeps data in /srv/wal"):
        plan_move(hosts.view, "shop_data", hosts.row("a").id, hosts.row("b"))
    with pytest.raises(Invalid, match="/srv/wal is a path of a host"):
        plan_move(hosts.view, "/srv/wal", hosts.row("a").id, hosts.row("b"))


def test_the_first_user_of_a_restored_volume_expects_it(hosts):
    row = HeldVolumes(
        service="shop_data", slot=RESTORED, node_id=hosts.row("b").id, names=("shop_data",)
    )
    hosts.view, hosts.movable = evolve(hosts.view, held_volumes=Map({row.key: row})), list
    hosts.deploy(LOCAL, db=VOLUME)
    assert assignment(hosts).kept_volumes == ("shop_data",)


def test_an_agent_learns_which_data_to_expect_and_when_it_is_forgotten(hosts):
    hosts.deploy(LOCAL, db=VOLUME)
    hosts.movable = list
    hosts.deploy(LOCAL, db=VOLUME, web=VOLUME)
    waiting = assignment(hosts, "shop_web")
    assert waiting.kept_volumes == ("shop_data",)
    node_id, feed = waiting.task.node_id, ChangeFeed(hosts.view)
    sent = SentAssignments(node_id)
    sent.all(hosts.view)
    with feed.watching_node(node_id) as watch:
        watch.take()
        applied = commit(
            hosts.view, ForgetVolumes(node_id=node_id, names=("shop_data",), force=True)
        )
        feed.publish(applied.view, applied.changed)
        (again,) = sent.next(*watch.take()).upserts
    assert (again.task.id, again.kept_volumes) == (waiting.task.id, ())


@pytest.mark.parametrize(
    ("top", "db", "stop_after_s"),
    [
        (NFS, VOLUME, 20),
        ("volumes: {data: {driver: rexray}}", VOLUME, 20),
        ("", f"{DB}, x-meshswarm: {{volumes: {{shared_paths: [/srv]}}}}", 20),
        (NFS, f"{VOLUME}, x-meshswarm: {{stop_after: 7s}}", 7),
        (NFS, "volumes: ['data:/data:ro']", None),
        (NFS, f"{VOLUME}, deploy: {{replicas: 2}}", None),
        (NFS, f"{VOLUME}, x-meshswarm: {{lost_after: 5s}}", None),
        (NFS, f"{VOLUME}, deploy: {{update_config: {{order: start-first}}}}", None),
        (NFS, f"{VOLUME}, {on('a')}", None),
        (NFS, "volumes: ['data:/data', '/srv/db:/db']", None),
        ("volumes: {data: {driver_opts: {type: tmpfs, device: tmpfs}}}", VOLUME, None),
        (LOCAL, VOLUME, None),
    ],
)
def test_the_only_writer_of_shared_storage_is_fenced(hosts, top, db, stop_after_s):
    hosts.deploy(top, db=db)
    found = (
        assignment
        for node in hosts.view.nodes
        for assignment in assignments_of(hosts.view, node).values()
    )
    assert {assignment.spec.stop_after_s for assignment in found} == {stop_after_s}


def test_that_writer_is_replaced_only_once_it_must_have_stopped(hosts):
    hosts.deploy(NFS, db=VOLUME)
    (first,) = hosts.where()
    hosts.lose(first, for_ms=30_000)
    assert hosts.where() == {first}
    assert "its agent stops it after 20 s without a manager" in hosts.why("shop_db")
    hosts.lose(first, for_ms=60_000)
    assert hosts.where() - {first, None}


def test_a_running_task_gets_its_fence_when_it_becomes_the_only_writer(hosts):
    hosts.deploy(NFS, db=f"{VOLUME}, deploy: {{replicas: 2}}")
    task = hosts.view.tasks_of(hosts.view.service_ids["shop_db"])[0]
    feed, sent = ChangeFeed(hosts.view), SentAssignments(task.node_id)
    sent.all(hosts.view)
    with feed.watching_node(task.node_id) as watch:
        watch.take()
        applied = commit(hosts.view, ScaleService(service_id=task.service_id, replicas=1))
        feed.publish(applied.view, applied.changed)
        (again,) = sent.next(*watch.take()).upserts
    assert (again.task.id, again.spec.stop_after_s) == (task.id, 20)


def test_the_path_of_a_running_task_is_forgotten_only_by_force(hosts):
    hosts.deploy(db=f"{DB}, {on('a')}")
    refused = hosts.propose(ForgetVolumes(node_id=hosts.row("a").id, names=("/srv/db",))).error
    assert refused.message == "shop_db.1 runs on a with its volumes: /srv/db"


@pytest.mark.parametrize("more", ["", ", restart: 'no'"])
@pytest.mark.parametrize(("db", "name"), [(VOLUME, "shop_data"), (DB, "/srv/db")])
def test_data_that_begins_anew_after_a_forget_binds_its_slot(hosts, db, name, more):
    hosts.deploy(LOCAL, db=db + more)
    movable = hosts.movable
    # The data is gone, so the new task gets no further than its image.
    hosts.movable = lambda: [task for task in movable() if task.is_ahead or not task.is_live]
    hosts.deploy(LOCAL, db=f"{db}{more}, user: nobody")
    node_id = assignment(hosts).task.node_id
    assert hosts.propose(ForgetVolumes(node_id=node_id, names=(name,))).error is None
    hosts.movable = movable
    hosts.settle()
    task, held = assignment(hosts).task, hosts.view.held_volumes["shop_db.1"]
    assert (task.status.state, held.node_id) == (TaskState.RUNNING, task.node_id)
    assert held.names == (name,)


@pytest.mark.parametrize(
    "top", [NFS, "volumes: {data: {driver_opts: {type: none, o: bind, device: /srv/db}}}"]
)
def test_no_task_waits_for_a_volume_whose_data_lies_outside_of_it(hosts, top):
    hosts.deploy(LOCAL, db=f"{VOLUME}, {on('a')}")
    hosts.movable = list
    hosts.deploy(top, db=f"{VOLUME}, {on('a')}", web=f"{VOLUME}, {on('a')}")
    assert assignment(hosts, "shop_web").kept_volumes == ()


def test_a_drained_node_keeps_the_task_that_takes_over_unnamed_volumes(hosts):
    c = hosts.row("c").id
    hosts.drain("c")
    hosts.propose(BindPaths(service="shop_db", slot=1, node_id=c, paths=(), has_unnamed=True))
    hosts.deploy(db="volumes: [/data]")
    assert (1, {"c"}) == (len(hosts.view.tasks), hosts.where())
