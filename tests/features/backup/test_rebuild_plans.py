"""A restored cluster plans the return of its data, and leaves the original cluster alone."""

import pytest
from attrs import evolve

from meshswarm.cluster.members.membership import Membership
from meshswarm.features.backup.decide.restores import needless_nodes, plan_rebuild
from meshswarm.formats.text_codes import GONE
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.backup import PLAN, Backup, BackupPlan, Part, PartKind
from meshswarm.model.entry import ENTRY, EntrySettings, HttpEntry
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeState
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.network.routes import routes_of
from meshswarm.store.persistent_map import Map
from tests.support.builders import node, service, view
from tests.support.jobs import FAILED, FIRST, MINUTE, RUN, SKIP, START_MS, JobCluster, job_spec

HELD = BackupPlan(
    repository="/r", repository_id="r", series="s", sealed=b"", key_id="k", is_held=True
)
NEW, OLD = node("a"), evolve(node("old-a", state=NodeState.DOWN), message=GONE)
GOOD = Part(kind=PartKind.DATA, name="data", node="a", slots=("db.1",), snapshot="5eed")
MISSING = evolve(GOOD, snapshot="", failure="a is down")


def with_hold(state, *, is_held=True):
    return evolve(state, backup_plans=Map({PLAN: evolve(HELD, is_held=is_held)}))


def restored(*parts, on=OLD, slot="1"):
    """Return a cluster whose backups 0, 1, ... have one of these parts each."""
    db = service("db", mounts=(Mount(kind=MountKind.VOLUME, source="data", target="/data"),))
    held = HeldVolumes(service="db", slot=slot, node_id=on.id, names=("data",))
    rows = (Backup(id=str(n), started_at_ms=n, parts=(part,)) for n, part in enumerate(parts))
    state = with_hold(view([NEW, OLD], [db], held_volumes=[held]))
    return evolve(state, backups=Map({row.id: row for row in rows}))


def test_only_data_of_old_nodes_is_restored():
    (row,) = plan_rebuild(restored(GOOD), "0").restores
    assert (row.node_id, row.parts, needless_nodes(restored(GOOD))) == (NEW.id, (GOOD,), [])
    back = restored(GOOD, on=NEW)
    assert (plan_rebuild(back, "0").restores, needless_nodes(back)) == ([], [OLD])


@pytest.mark.parametrize(
    ("parts", "command"),
    [
        ((GOOD, MISSING), "backup restore db --at 0"),
        ((GOOD, evolve(GOOD, has_shrunk=True)), "backup restore db --at 0"),
        ((MISSING, MISSING), "volume forget data --node old-a"),
    ],
)
def test_doubtful_data_waits_for_a_user(parts, command):
    plan = plan_rebuild(restored(*parts), "1")
    assert (plan.restores, plan.empties) == ([], [])
    assert plan.obstacles[0].endswith(command)


def test_the_data_of_a_global_service_is_named():
    plan = plan_rebuild(restored(evolve(GOOD, slots=(f"db.{OLD.id}",)), slot=OLD.id), "0")
    assert (plan.restores, plan.obstacles) == ([], [])
    assert "restic restore 5eed" in plan.warnings[0]


def test_the_hold_ends_scheduled_runs_and_skips_fires():
    cluster = JobCluster(job_spec())
    cluster.at(FIRST * MINUTE)
    cluster.view = with_hold(cluster.view)
    cluster.at(cluster.job().next_fire_ms - START_MS)
    assert cluster.runs() == [(1, FAILED)]
    assert [verdict for _, verdict in cluster.verdicts()] == [RUN, SKIP]
    assert "on hold" in cluster.job().skip_message


def test_nodes_learn_neither_the_floating_address_nor_the_old_nodes():
    entry = HttpEntry(settings=EntrySettings(address="192.0.2.9"))
    state = evolve(restored(), http_entries=Map({ENTRY: entry}))
    assert (list(routes_of(state).nodes), list(routes_of(state).http_entries)) == ([NEW.id], [])
    assert routes_of(with_hold(state, is_held=False)).http_entries[ENTRY].address == "192.0.2.9"


def test_the_managers_in_the_backup_are_never_peers():
    new, old = (
        Peer(name=name, role=PeerRole.MANAGER, public_key=keys.generate().public, address="h:1")
        for name in "ab"
    )
    row = Member(
        id=old.id, name="b", role=MemberRole.MANAGER, public_key=old.public_key, address="h:1"
    )
    membership = Membership([new])
    membership.follow({old.id: row}, membership.initial_conf, (1, 9))
    assert membership.allowed == membership.managers == (new,)
