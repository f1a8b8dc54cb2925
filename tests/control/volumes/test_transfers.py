"""A move stops the users of a volume, and lets them start only where a whole copy is."""

from typing import Any

import pytest
from attrs import evolve

from meshswarm.cluster.agents.node_method import NodeCall
from meshswarm.control.pass_state import MAX_COMMANDS
from meshswarm.control.volumes.transfers import STALL_MS
from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.features.volume_transfers.decide import holder_of, is_due, plan_move
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy, Service
from meshswarm.model.task import TaskState
from meshswarm.model.volume_transfer import SEND, TransferKind, TransferPhase, VolumeTransfer
from meshswarm.node.leader_features import METHODS
from meshswarm.reports.why import why
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import Command, ScaleService, SetNodeState
from meshswarm.store.handlers.volume_transfers import MAX_ATTEMPTS, add
from meshswarm.store.lookups.volume_transfers import may_keep_running
from meshswarm.store.topics.volumes import (
    BeginTransfer,
    CancelTransfer,
    ClaimTransfer,
    ReportTransfer,
)
from meshswarm.store.transaction import Transaction
from tests.control.volumes.test_homes import DRAINED, N1, N2, N3, database, unnamed, volume
from tests.support.builders import NOW_MS, commit, service, task, view
from tests.support.deciding import carried_out, decided

MOVE = BeginTransfer(id="m", kind=TransferKind.MOVE, names=("data",), source=N1.id, target=N2.id)


class World:
    """Services that run on n1, with controllers and agents that act at once."""

    most = MAX_COMMANDS

    def __init__(self, *services: Service, source: Node = N1, nodes: tuple[Node, ...] = (N2, N3)):
        services = services or (database(),)
        tasks = [task(service, 0 if service.spec.mode.is_global else 1, N1) for service in services]
        self.view = view([source, *nodes], services, tasks)
        self.now_ms = NOW_MS
        self.silent: dict[str, int] = {}
        self.settle()

    @property
    def row(self) -> VolumeTransfer:
        return max(self.view.volume_transfers.values(), key=lambda row: row.version)

    def settle(self) -> None:
        for _ in range(5):
            self.now_ms += 1
            decision = decided(self.view, now_ms=self.now_ms, silent=self.silent, most=self.most)
            assert () == decision.refused
            rows = carried_out(self.view, decision, now_ms=self.now_ms)
            agents = Transaction(rows, rows.index, rows.term, self.now_ms)
            for each_task in rows.tasks.values():
                if each_task.node_id and not each_task.status.state.is_terminal:
                    state = TaskState(min(each_task.desired, TaskState.SHUTDOWN))
                    status = evolve(each_task.status, state=state, started_at_ms=NOW_MS)
                    agents.put_task(evolve(each_task, status=status))
            self.view = agents.view

    def do(self, command: Command) -> str:
        """Return why the command is refused, if it is."""
        applied = commit(self.view, command)
        self.view = applied.view
        self.settle()
        return applied.outcome.error.message if applied.outcome.error else ""

    def claim(self) -> ReportTransfer:
        row = self.row
        named: Any = {"id": row.id, "node_id": row.worker, "phase": row.phase}
        assert "" == self.do(ClaimTransfer(**named, attempt=row.attempt + 1))
        return ReportTransfer(**named, attempt=row.attempt + 1, is_done=True)

    def step(self, **result: Any) -> None:
        assert "" == self.do(evolve(self.claim(), **result))

    def copying(self, begin: BeginTransfer = MOVE) -> World:
        assert "" == self.do(begin)
        self.step()
        assert TransferPhase.COPYING is self.row.phase
        return self

    def lose(self, node: Node) -> None:
        self.silent[node.name] = 900_000
        self.do(SetNodeState(node_id=node.id, state=NodeState.DOWN, message=""))

    def places(self) -> list[str]:
        tasks = self.view.tasks.values()
        return sorted(self.view.nodes[t.node_id].name for t in tasks if t.node_id and t.is_live)


@pytest.mark.parametrize(
    "db",
    [
        database(),
        database("db", volume(external=True)),
        database(restart=RestartPolicy(condition=RestartCondition.NONE)),
    ],
)
def test_all_users_stop_and_start_on_the_target_and_can_move_back(db: Service) -> None:
    world = World(db, database("web")).copying()
    assert [] == world.places()
    report = why(world.view, db, world.now_ms)
    assert "it waits for the move of data from n1 to n2" == report.slots[0].message
    world.step()
    assert ["n2", "n2"] == world.places()
    back = evolve(MOVE, id="back", source=N2.id, target=N1.id)
    assert "is not finished" in world.do(back)
    world.step()
    world.copying(back).step()
    assert ["n1", "n1"] == world.places()


def test_no_attempt_is_spent_while_the_source_is_away_but_not_down() -> None:
    world = World().copying()
    assert is_due(world.view, world.row)
    world.silent[N1.name] = 3_000
    world.settle()
    assert (NodeState.SUSPECT, TransferPhase.COPYING) == (
        world.view.nodes[N1.id].state,
        world.row.phase,
    )
    assert not is_due(world.view, world.row)
    assert is_due(world.view, evolve(world.row, phase=TransferPhase.UNDOING))
    world.silent.clear()
    world.settle()
    assert is_due(world.view, world.row)


def test_a_drained_node_can_be_emptied() -> None:
    world = World(source=DRAINED).copying()
    world.step()
    assert ["n2"] == world.places()


def test_a_main_container_moves_with_the_volume_of_its_sidecar() -> None:
    world = World(database("db", volume("other")), database("side", network_service="db"))
    names = plan_move(world.view, "data", N1.id, N2).names
    assert ("data", "other") == names
    assert [] == world.copying(evolve(MOVE, names=names)).places()
    world.step()
    assert ["n2", "n2"] == world.places()


def test_new_replicas_avoid_the_partial_copy_and_then_the_outdated_one() -> None:
    world = World(nodes=(N2,)).copying()
    world.do(ScaleService(service_id=database().id, replicas=4))
    assert [] == world.places()
    world.step()
    assert ["n2"] * 4 == world.places()


def test_only_the_last_attempt_of_the_target_can_switch() -> None:
    world = World().copying()
    first, second = world.claim(), world.claim()
    assert "not the present one" in world.do(first)
    assert "not the present one" in world.do(evolve(second, node_id=N3.id))
    assert "" == world.do(second)
    late = ClaimTransfer(id="m", node_id=N2.id, phase=TransferPhase.COPYING, attempt=1)
    assert "is cleaning" in world.do(late)
    assert "cannot be cancelled" in world.do(CancelTransfer(id="m"))


@pytest.mark.parametrize("cause", ["cancelled", "went down", "no progress", "full", "broken"])
def test_a_move_that_cannot_end_lets_the_task_start_where_it_was(cause: str) -> None:
    world = World().copying()
    late = world.claim()
    match cause:
        case "cancelled":
            world.do(CancelTransfer(id="m"))
        case "went down":
            world.lose(N2)
        case "no progress":
            world.now_ms += STALL_MS
            world.settle()
        case "full":
            world.step(obstacle=cause, is_lasting=True)
        case _:
            for _ in range(MAX_ATTEMPTS - 1):
                world.step(obstacle=cause)
    assert cause in world.row.message
    assert "is undoing" in world.do(late)
    assert (["n1"], True) == (world.places(), world.row.locks(N2.id))


def test_the_task_waits_for_a_source_that_is_lost_halfway() -> None:
    world = World().copying()
    world.lose(N1)
    world.step()
    assert (TransferPhase.FAILED, []) == (world.row.phase, world.places())


def test_a_half_done_restore_keeps_even_a_global_service_stopped() -> None:
    world = World(database(mode=Mode.GLOBAL))
    world.copying(evolve(MOVE, kind=TransferKind.RESTORE, target=N1.id))
    world.now_ms += STALL_MS
    world.step(obstacle="full", is_lasting=True)
    assert "has begun to replace" in world.do(CancelTransfer(id="m"))
    assert ["n2", "n3"] == world.places()
    world.step()
    assert ["n1", "n2", "n3"] == world.places()


@pytest.mark.parametrize("keeps_running", [True, False])
def test_the_check_decides_whether_a_restore_of_files_stops_the_tasks(keeps_running):
    world = World()
    begun = Transaction(world.view, world.view.index, 1, world.now_ms)
    row = VolumeTransfer(
        id="r",
        kind=TransferKind.RESTORE,
        names=("data",),
        source=N1.id,
        target=N1.id,
        paths={"data": ("a",)},
    )
    add(begun, row)
    world.view = begun.view
    world.step(keeps_running=keeps_running)
    assert world.row.phase is TransferPhase.COPYING
    assert world.places() == (["n1"] if keeps_running else [])


@pytest.mark.parametrize(
    ("image", "mounts", "may"),
    [
        ("shop", [volume()], True),
        ("mariadb:11", [volume()], False),
        ("redis", [volume()], False),
        ("shop", [evolve(volume(), subpath="a/b")], False),
        ("shop", [evolve(volume(), subpath="a")], True),
    ],
)
def test_only_a_database_or_a_mount_of_the_file_rules_out_a_running_task(image, mounts, may):
    world = World(service("db", image=image, mounts=tuple(mounts)))
    assert may_keep_running(world.view, N1.id, {"data": ("a/b",)}) is may


def test_tasks_start_again_when_the_client_of_a_backup_is_gone() -> None:
    world = World()
    world.do(evolve(MOVE, kind=TransferKind.BACKUP, target=N1.id))
    assert [] == world.places()
    world.now_ms += STALL_MS
    world.settle()
    assert ["n1"] == world.places()


def test_the_plan_has_all_volumes_that_are_colocated() -> None:
    db, web = database("db", volume(), volume("wal")), database("web", volume("wal"), volume("up"))
    plan = plan_move(World(db, web, database("far", volume("own"))).view, "data", N1.id, N2)
    assert (("data", "up", "wal"), ("db", "web")) == (plan.names, plan.services)


def test_the_plan_names_unnamed_volumes() -> None:
    before = view([N1, N2], [database()], [unnamed(task(database(), 1, N1))])
    assert ("db.1",) == plan_move(carried_out(before, decided(before)), "data", N1.id, N2).unnamed


def test_refusals() -> None:
    everywhere = World(database(mode=Mode.GLOBAL))
    assert "n2 has its own data" in everywhere.do(MOVE)
    assert "not a valid name" in World().do(evolve(MOVE, names=("../etc",)))
    assert "is using data" in World(database(mode=Mode.REPLICATED_JOB)).do(MOVE)
    with pytest.raises(Invalid, match="each of n1, n2, n3"):
        holder_of(everywhere.view, "data")
    with pytest.raises(Conflict, match="on each node"):
        plan_move(everywhere.view, "data", N1.id, N2)
    with pytest.raises(NotFound):
        holder_of(everywhere.view, "dada")
    with pytest.raises(Invalid, match="keeps no data on a node"):
        holder_of(World(database("db", volume(driver="rexray"))).view, "data")
    with pytest.raises(Conflict, match="db could not start on n2"):
        plan_move(World().view, "data", N1.id, evolve(N2, availability=DRAINED.availability))


def test_clients_move_and_cancel_only_within_their_stacks() -> None:
    rows, shop = World().copying().view, Access(role=AccessRole.DEPLOY, stacks=("shop",))
    check_command(evolve(MOVE, names=("shop_data",)), "ci", shop, rows)
    for command in (MOVE, CancelTransfer(id="m")):
        for access in (shop, Access(role=AccessRole.VIEW)):
            with pytest.raises(Denied):
                check_command(command, "ci", access, rows)


def test_a_worker_reads_only_the_volume_that_is_moved_to_it() -> None:
    peer = Peer(name="n2", role=PeerRole.WORKER, public_key=b"a" * 40)
    world = World(nodes=(evolve(N2, id=peer.id),)).copying(evolve(MOVE, target=peer.id))
    call = NodeCall(peer=peer, node_id=N1.id, method=SEND, body="data")
    METHODS[SEND].check(world.view, call)
    with pytest.raises(Denied):
        METHODS[SEND].check(world.view, evolve(call, body="other"))
    world.step()
    with pytest.raises(Denied):
        METHODS[SEND].check(world.view, call)


@pytest.mark.parametrize("returns", [False, True])
def test_a_restore_takes_the_slots_of_a_lost_node_once_the_data_is_whole(returns: bool) -> None:
    world = World()
    world.lose(N1)
    world.copying(evolve(MOVE, kind=TransferKind.RESTORE, source=N2.id, replaces=N1.id))
    if returns:
        world.silent.clear()
        world.do(SetNodeState(node_id=N1.id, state=NodeState.READY, message=""))
    assert "n2" not in world.places()
    world.step()
    assert ["n2"] == world.places()
