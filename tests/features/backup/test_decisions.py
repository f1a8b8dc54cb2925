"""What a backup saves, which backups stay, and where a restore puts the data."""

import pytest
from attrs import evolve

from meshswarm.actions.backups.restoring import described, planned
from meshswarm.errors import Conflict, NotFound, Unavailable
from meshswarm.features.backup.decide import orders
from meshswarm.features.backup.decide.restores import plan_drills
from meshswarm.features.backup.decide.snapshots import (
    RepositorySnapshot,
    Tidying,
    achieved,
    judged,
    tidying,
)
from meshswarm.features.backup.decide.trials import trial_spec
from meshswarm.model.backup import EXCLUDE, BackupPlan, Keep, Part, PartKind, RestorePhase
from meshswarm.model.network import NetworkMode, Port
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_transfer import TransferPhase, retained_name, staged_name
from meshswarm.reports.event_history import past
from meshswarm.reports.feature_events import backup_events
from meshswarm.store.commands import PutSecretsKey
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.disks import Needs, claims
from meshswarm.store.topics import backups as commands
from meshswarm.store.topics.volumes import ClaimTransfer, ReportTransfer
from tests.support.standby_world import A, B, C, StandbyWorld, stateful

DAY_MS, MIB = 86_400_000, 1 << 20


def plain(name, *volumes, **fields):
    return stateful(name, *volumes, standby=None, **fields)


class World(StandbyWorld):
    """A cluster with a repository, in which a test decides how each backup turns out."""

    def __init__(self, *specs, nodes=(), **settings):
        super().__init__(*nodes)
        self.deploy(*(specs or [plain("db", "data")]))
        self.do(PutSecretsKey(key_id="key", sealed_for={A.id: b"sealed"}))
        plan = BackupPlan(repository="/r", repository_id="r", series="s", sealed=b"", key_id="key")
        self.do(commands.PutBackupPlan(plan=evolve(plan, **settings)))
        self.snapshots, self.count = [], 0

    def back_up(self, size_bytes=MIB, failure="", accepts_sizes=False, takes_ms=0):
        self.now_ms += DAY_MS
        self.do(commands.BeginBackup(accepts_sizes=accepts_sizes))
        row = backups.backup_under_way(self.view)
        data = [orders.part_of(data) for group in orders.to_save(self.view) for data in group]
        for part in [*data, Part(kind=PartKind.STATE, name="state")]:
            if failure and part in data:
                part = evolve(part, failure=failure)
            else:
                self.count += 1
                part = evolve(part, snapshot=f"{self.count:08}", size_bytes=size_bytes)
                self.snapshots.append(
                    RepositorySnapshot(id=f"{part.snapshot}ff", series="s", backup=row.id)
                )
            self.do(commands.RecordPart(backup=row.id, part=judged(self.view, row, part)))
        work = tidying(self.view, self.snapshots)
        self.snapshots = [
            snapshot for snapshot in self.snapshots if snapshot.id not in work.snapshots
        ]
        self.do(commands.ForgetBackups(ids=work.backups, lost=work.lost))
        self.now_ms += takes_ms
        self.do(commands.EndBackup(id=row.id))
        return row.id

    def lose(self, *nodes):
        for node in nodes:
            self.kill(node)
        self.wait(600_000)

    def begin(self, name):
        (row,) = planned(self.view, name)
        self.do(commands.BeginRestores(restores=(row,)))
        self.do(commands.AdvanceRestore(id=row.id, attempt=0, phase=RestorePhase.FETCHING))
        return self.view.restores[row.id]

    def refusal(self, row, phase):
        error = self.propose(commands.AdvanceRestore(id=row.id, attempt=1, phase=phase)).error
        return str(error) if error else ""

    def troubles(self):
        return [trouble.kind for trouble in backups.troubles(self.view, self.now_ms)]


TWO = Keep(last=2, daily=0, weekly=0, monthly=0)


def test_the_rules_keep_recent_days_and_the_last_backup_of_each_week():
    world = World(keep=Keep(last=1, daily=3, weekly=4, monthly=0))
    made = [world.back_up() for _ in range(35)]
    days = [made.index(backup) for backup in sorted(world.view.backups)]
    assert (days[-3:], days[1] - days[0]) == ([32, 33, 34], 7)
    assert days[0] in range(13, 20)
    assert {snapshot.backup for snapshot in world.snapshots} == set(world.view.backups)


@pytest.mark.parametrize(
    ("bad", "trouble"),
    [({"size_bytes": 0}, "shrunk"), ({"size_bytes": 900}, "shrunk"), ({"failure": "x"}, "failed")],
)
def test_bad_backups_push_no_good_one_out(bad, trouble):
    world = World(keep=TWO)
    good = [world.back_up() for _ in range(3)]
    later = [world.back_up(**bad) for _ in range(6)]
    assert sorted(world.view.backups) == good[1:] + later[-2:]
    assert world.troubles()[0] == trouble


def test_an_accepted_size_ends_the_protection():
    world = World(keep=TWO)
    good, _ = world.back_up(), world.back_up(size_bytes=0)
    with pytest.raises(Conflict, match=good):
        planned(world.view, "db")
    later = [world.back_up(size_bytes=0, accepts_sizes=True), world.back_up(size_bytes=0)]
    assert (sorted(world.view.backups), world.troubles()) == (later, [])


def test_only_own_snapshots_of_known_backups_are_removed_and_lost_ones_are_noted():
    world = World()
    first = world.back_up()
    foreign = [
        RepositorySnapshot(id="a", series="other", backup=first),
        RepositorySnapshot(id="b", series="s", backup=""),
    ]
    world.snapshots = [*foreign, RepositorySnapshot(id="interrupted", series="s", backup=first)]
    work = tidying(world.view, world.snapshots)
    assert (work.snapshots, len(work.lost)) == (("interrupted",), 2)
    world.do(commands.ForgetBackups(lost=work.lost))
    assert backups.backup_of(world.view, "db") is None


def test_a_backup_stays_listed_until_all_its_snapshots_are_gone():
    world = World()
    first = world.back_up()
    data, state = world.snapshots
    work = Tidying(backups=(first,), snapshots=(data.id, state.id), lost=())
    assert achieved(world.view, work, []) == work
    assert achieved(world.view, work, [data, state]) == Tidying(backups=(), snapshots=(), lost=())
    half = Tidying(backups=(), snapshots=(data.id,), lost=(data.id[:8],))
    assert achieved(world.view, work, [state]) == half


def test_a_backup_is_due_once_after_an_outage_and_old_after_two_missed_times():
    world = World()
    world.back_up()
    plan = backups.find_plan(world.view)
    assert 0 < orders.next_backup_ms(world.view, plan) - world.now_ms <= DAY_MS
    world.now_ms += 3 * DAY_MS
    assert orders.next_backup_ms(world.view, plan) < world.now_ms
    assert orders.next_backup_ms(world.view, evolve(plan, is_held=True)) is None
    assert world.troubles() == ["old"]
    before, made = world.view, world.back_up()
    assert orders.next_backup_ms(world.view, plan) > world.now_ms
    assert [(e["name"], e["event"]) for e in backup_events(before, world.view)] == [
        (made, "complete")
    ]


def test_a_time_chooses_the_newest_backup_up_to_it():
    world = World()
    first, _ = world.back_up(), world.back_up()
    assert planned(world.view, "db", until_ms=world.now_ms - 1_000)[0].backup == first
    with pytest.raises(NotFound, match="no backup up to"):
        planned(world.view, "db", until_ms=world.now_ms - 2 * DAY_MS)


def test_from_a_lost_node_colocated_data_comes_along_and_excluded_data_starts_empty():
    web = evolve(plain("web", "uploads", "cache"), labels={EXCLUDE: "cache"})
    world = World(web, plain("worker", "uploads", "queue"))
    world.back_up()
    assert planned(world.view, "web")[0].names == ("uploads",)
    world.lose(A)
    (row,) = planned(world.view, "web")
    assert ({part.name for part in row.parts}, row.empties) == ({"uploads", "queue"}, ("cache",))
    assert (row.replaces, row.node_id) == (A.id, B.id)
    assert "  cache starts empty, because the copy does not have it" in described(world.view, row)


def lost_from_amd64(spec, *others):
    """Return a cluster that has lost the node of its backup. Its other nodes have `others`."""
    pairs = zip((A, B, C), ("amd64", *others), strict=True)
    world = World(
        spec, nodes=[evolve(x, description=evolve(x.description, arch=y)) for x, y in pairs]
    )
    world.back_up()
    world.lose(A)
    return world


def lines_about_arch(world, row):
    return [line for line in described(world.view, row) if "arm64" in line]


def test_a_restore_of_postgres_prefers_the_architecture_of_its_backup_and_warns_of_another():
    world = lost_from_amd64(plain("postgres", "data"), "arm64", "amd64")
    (row,), (foreign,) = (planned(world.view, "postgres", node=name) for name in (None, "b"))

    assert (C.id, []) == (row.node_id, lines_about_arch(world, row))
    (line,) = lines_about_arch(world, foreign)
    assert "wrote data on amd64, so its indexes may be wrong on arm64" in line
    of_release_0_5 = evolve(foreign, parts=(evolve(foreign.parts[0], arch=""),))
    assert [] == lines_about_arch(world, of_release_0_5)


def test_the_architecture_does_not_concern_other_data():
    world = lost_from_amd64(plain("web", "data"), "arm64", "arm64")
    assert [] == lines_about_arch(world, *planned(world.view, "web"))


def test_one_restore_brings_back_all_replicas_that_share_a_volume():
    world = World(plain("db", "data", replicas=2))
    world.back_up()
    world.lose(A)
    (row,) = planned(world.view, "db")
    assert (row.names, row.slots) == (("data",), ("db.1", "db.2"))


def test_only_the_lost_replica_is_restored_and_never_onto_the_data_of_another():
    world = World(evolve(plain("db", "data", replicas=2), labels={"meshswarm.together": "false"}))
    world.back_up()
    world.lose(A)
    (row,) = planned(world.view, "db")
    assert ([part.node for part in row.parts], world.view.nodes[row.node_id].name) == (["a"], "c")
    with pytest.raises(Conflict, match="b has its own data"):
        planned(world.view, "db", node="b")


def test_a_node_that_returns_during_the_fetch_keeps_its_newer_data():
    world = World()
    world.back_up()
    world.lose(A)
    row = world.begin("db")
    world.revive(A)
    world.wait(10_000)
    assert "a is back" in world.refusal(row, RestorePhase.SWAPPING)
    assert not world.view.volume_transfers


def test_a_backup_replaces_a_volume_group_only_if_no_standby_has_its_data():
    world = World(stateful("db", "data"))
    world.back_up()
    world.lose(A)
    with pytest.raises(Conflict, match="volume takeover data"):
        planned(world.view, "db")
    world.lose(B)
    assert not world.refusal(world.begin("db"), RestorePhase.SWAPPING)
    assert world.row.is_ended


def test_the_takeovers_stay_in_the_events_after_a_restore_has_replaced_the_volume_group():
    world = World(stateful("db", "data"))
    world.back_up()
    world.slow.add(C.id)
    world.lose(A)
    world.offer(B)
    world.lose(B)

    def takeovers():
        return [(x.at_ms, x.message) for x in past(world.view) if "has taken data" in x.message]

    before, old = takeovers(), world.row.id
    assert len(before) == 1
    world.slow.clear()
    row = world.begin("db")
    assert not world.refusal(row, RestorePhase.SWAPPING)
    for _ in TransferPhase:
        world.work()
        if (transfer := world.view.volume_transfers[row.staging]).phase.is_open:
            named = {"id": transfer.id, "node_id": C.id, "phase": transfer.phase}
            world.propose(ClaimTransfer(**named, attempt=transfer.attempt + 1))
            world.propose(ReportTransfer(**named, attempt=transfer.attempt + 1, is_done=True))
    world.do(commands.AdvanceRestore(id=row.id, attempt=1, phase=RestorePhase.OVER))
    [new] = [group for group in world.view.volume_sets.values() if group.id != old]
    assert (before, ()) == (takeovers(), new.history)


def test_only_the_present_attempt_swaps_and_a_swap_is_not_cancelled():
    world = World()
    world.back_up()
    row = world.begin("db")
    assert world.propose(commands.BeginRestores(restores=(evolve(row, id="twice"),))).error
    assert not world.refusal(row, RestorePhase.FETCHING)
    assert "outdated" in world.refusal(row, RestorePhase.SWAPPING)
    swap = commands.AdvanceRestore(id=row.id, attempt=2, phase=RestorePhase.SWAPPING)
    world.do(swap)
    for phase in RestorePhase:
        assert world.propose(evolve(swap, phase=phase)).error


def test_a_prune_spares_staged_data_and_data_that_is_retained():
    world = World()
    world.back_up()
    row = world.begin("db")
    assert claims(world.view, A.id, staged_name("data", row.staging)) == ["the restore of db"]
    assert Needs(world.view).of_volume(retained_name("data", row.staging))


def test_a_trial_reaches_neither_the_network_nor_live_data():
    world = World()
    world.back_up()
    row, spec = plan_drills(world.view)[0], plain("db", "data")
    more = (
        Mount(kind=MountKind.BIND, source="/run/docker.sock", target="/socket", read_only=True),
        Mount(kind=MountKind.BIND, source="/mnt/shared", target="/shared"),
        Mount(kind=MountKind.VOLUME, source="nfs", target="/nfs", driver="plugin"),
    )
    task = evolve(
        spec.task,
        mounts=(*spec.task.mounts, *more),
        ports=(Port(target=80, published=80),),
        network_mode=NetworkMode.HOST,
        options={"pid": "host", "shm_size": MIB},
    )
    trial = trial_spec(evolve(spec, task=task), "db.1", row).task
    sources = {mount.target: mount.source for mount in trial.mounts}
    assert sources == {"/0": staged_name("data", row.staging), "/shared": None, "/nfs": None}
    assert (trial.network_mode, trial.ports, trial.options) == (
        NetworkMode.NONE,
        (),
        {"shm_size": MIB},
    )


def test_a_backup_waits_a_while_for_a_node_that_restarts():
    world = World()
    world.kill(A)
    world.wait(20_000)
    with pytest.raises(Unavailable):
        orders.reader_of(world.view, backups.data_in(world.view)[0])


def test_a_failed_restore_blocks_no_other_and_is_named_in_the_next_plan():
    world = World()
    world.back_up()
    row = world.begin("db")
    world.do(
        commands.AdvanceRestore(id=row.id, attempt=1, phase=RestorePhase.CLEANING, failure="x")
    )
    assert "  the last restore of this backup failed: x" in described(world.view, world.begin("db"))
