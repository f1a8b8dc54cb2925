"""In a restored cluster, tasks start on the new hosts; those with data of the old ones wait."""

from meshswarm.ids import node_id_of
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.reports.why import why
from meshswarm.store.commands import RegisterNode, SetNodeState
from meshswarm.store.topics.members import BeginAnew, NewMember
from tests.support.builders import NOW_MS, commit, node, service, task, view
from tests.support.deciding import carried_out, decided

KEY = b"new".ljust(40, b"x")
NEW = NewMember(
    id=node_id_of(KEY), name="n1", role=MemberRole.MANAGER, public_key=KEY, address="h:1"
)


def test_everything_starts_anew_except_where_an_old_host_has_the_data() -> None:
    old, web = node("n1"), service("web")
    db = service("db", mounts=(Mount(kind=MountKind.VOLUME, source="data", target="/data"),))
    held = HeldVolumes(service="db", slot="1", node_id=old.id, names=("data",))
    state = view([old], [web, db], [task(web, on=old), task(db, on=old)], held_volumes=[held])
    description = old.description
    for command in (
        BeginAnew(manager=NEW),
        RegisterNode(
            node_id=NEW.id,
            name="n1",
            role=NodeRole.MANAGER,
            address="h:1",
            incarnation=1,
            labels={},
            description=description,
        ),
        SetNodeState(node_id=NEW.id, state=NodeState.READY, message=""),
    ):
        applied = commit(state, command)
        assert applied.outcome.error is None
        state = applied.view
    for _ in range(5):
        decision = decided(state, silent={"old-n1": 3_600_000})
        if not decision.commands:
            break
        state = carried_out(state, decision)
    assert [NEW.id] == [task.node_id for task in state.tasks_of(web.id) if task.is_live]
    assert NEW.id not in {task.node_id for task in state.tasks_of(db.id)}
    (slot,) = why(state, state.services[db.id], NOW_MS).slots
    said = f"{slot}"
    assert "old-n1" in said
    assert "meshswarm volume forget data --node old-n1" in said
