"""A task gives up its unnamed volumes only when a user moves it. An update retains them."""

from attrs import evolve

from meshswarm.model.task import Reason, TaskState, TaskStatus
from meshswarm.model.volume_transfer import TransferKind
from meshswarm.store.commands import ReportTasks, RestartService, TaskReport
from meshswarm.store.topics.volumes import BeginTransfer, ClaimTransfer, ReportTransfer
from tests.support.one_host import Hosts

TOP = "networks: {default: {enable_ipv6: true}}\nvolumes: {data: {}}"
DB = "volumes: ['data:/data']"


class WithCache(Hosts):
    """The image of the service `cache` declares a volume."""

    def step(self, task):
        if task.service_name != "shop_cache" or task.status.state is not TaskState.STARTING:
            return super().step(task)
        status = TaskStatus(state=TaskState.RUNNING, started_at_ms=self.now_ms)
        report = TaskReport(task_id=task.id, status=evolve(status, has_unnamed_volumes=True))
        return self.propose(ReportTasks(node_id=task.node_id, reports=(report,)))


def test_a_move_takes_along_the_members_that_mount_none_of_its_volumes():
    hosts = WithCache()
    hosts.deploy(TOP, db=DB, web="", cache="")
    (first,) = hosts.where()
    target = min({*"abc"} - {first})
    nodes = {"source": hosts.row(first).id, "target": hosts.row(target).id}
    hosts.propose(BeginTransfer(id="m", kind=TransferKind.MOVE, names=("shop_data",), **nodes))
    for _ in range(3):  # the agents check, copy and clean up
        row = hosts.view.volume_transfers["m"]
        step = {"id": "m", "node_id": row.worker, "phase": row.phase, "attempt": 1}
        assert hosts.propose(ClaimTransfer(**step)).error is None
        assert hosts.propose(ReportTransfer(**step, is_done=True)).error is None
        hosts.settle()
    assert hosts.where() == {target}


def test_a_task_that_ran_apart_keeps_its_unnamed_volumes_after_a_crash():
    hosts, free = WithCache(), "x-meshswarm: {placement: {together: false}}"
    hosts.deploy(TOP, db=DB, cache=free)
    hosts.deploy(TOP, db=DB, cache="")
    own, service_id = hosts.where("cache"), hosts.view.service_ids["shop_cache"]
    assert own != hosts.where("db")
    (task,) = hosts.view.tasks_of(service_id)
    hosts.report(task, TaskState.FAILED, Reason.EXITED)
    hosts.settle()
    assert hosts.where("cache") == own
    hosts.propose(RestartService(service_id=service_id))
    hosts.settle()
    assert hosts.where("cache") == hosts.where("db")
    assert {task.node_id: service_id} == hosts.view.held_volumes["shop_cache.1"].unnamed_left


def test_a_node_retains_the_unnamed_volumes_of_a_task_that_an_update_takes_away():
    hosts, pinned = WithCache(), "deploy: {placement: {constraints: [node.hostname == %s]}}"
    for name in "ab":
        hosts.deploy("", cache=pinned % name)
    assert {"b"} == hosts.where("cache")
    assert [hosts.row("a").id] == [*hosts.view.held_volumes["shop_cache.1"].unnamed_left]
