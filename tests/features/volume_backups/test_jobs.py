"""Backups of volumes from the Compose file to their runs, and who may ask agents for them."""

from collections.abc import Iterator
from unittest.mock import AsyncMock, MagicMock

import pytest
from attrs import evolve

from meshswarm.cluster.agents.node_method import NodeCall
from meshswarm.compose.load import load
from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.features.volume_backups import leader
from meshswarm.formats import codec
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.mesh.requests import Chunk
from meshswarm.model import volume_backup as backups
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.job import RunPhase
from meshswarm.model.node import NodeState
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume_backup import BackupSource, BackupSpec, Upload
from meshswarm.node.leader_features import METHODS
from meshswarm.reports.event_history import changes
from meshswarm.reports.why import why
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutStack
from meshswarm.store.topics.jobs import RunJob
from meshswarm.store.view import View, build_view
from tests.support import builders
from tests.support.jobs import JobCluster

JOB = "s_data-backup"
WORKER = Peer(name="w", role=PeerRole.WORKER, public_key=b"0" * 40)


def stack(backup: str, volume: str = "", services: str = "") -> StackSpec:
    text = f"""
services: {{db: {{image: db, volumes: ["data:/data"]}}, {services}}}
volumes: {{data: {{x-meshswarm: {{backup: {{{backup}}}}}, {volume}}}}}
"""
    return load(
        text.encode(), file="c.yml", name="s", directory="/p", environment={}, read=lambda _: None
    ).spec


def test_a_volumes_backup_becomes_a_job() -> None:
    [job] = stack("before: dump > /data/d, keep: 2, to: n2").jobs
    assert job.name == JOB
    assert job.service.backup == BackupSpec(
        volume="s_data", before=("sh", "-c", "dump > /data/d"), service="s_db", keep=2, to="n2"
    )


@pytest.mark.parametrize(
    ("parts", "said"),
    [
        (["schedule: nightly"], "backup.schedule"),
        (["keep: 0"], "backup.keep"),
        (["kep: 3"], "did you mean `keep`"),
        (["before: ''"], "must not be empty"),
        (["before: x, service: web"], "where `before` runs: db"),
        (["before: x", "", "web: {image: w, volumes: ['data:/d']}"], "db or web"),
        (["keep: 1", "name: 'd-{{.Task.Slot}}'"], "one plain name"),
        (["keep: 1", "", "data-backup: {image: w}"], "that name is taken"),
    ],
)
def test_a_wrong_backup_is_refused(parts: list[str], said: str) -> None:
    with pytest.raises(Invalid, match=said):
        stack(*parts)


def test_a_fire_starts_one_run_without_tasks_whose_timeout_is_an_event() -> None:
    cluster = JobCluster(*stack("schedule: '* * * * *', timeout: 5s").jobs)
    fire_ms = 60_000
    cluster.at(fire_ms)
    cluster.at(fire_ms + 4_000)
    before = cluster.view
    assert (cluster.runs(JOB), len(before.tasks)) == ([(1, RunPhase.RUNNING)], 0)
    cluster.at(fire_ms + 6_000)
    events = [(e.kind, e.name, e.event, e.reason) for e in changes(before, cluster.view)]
    assert events == [("backup", "s_data", "failed", "deadline")]
    report = why(cluster.view, cluster.view.find_service(f"{JOB}-1"), cluster.now_ms)
    assert "not complete after 5 s" in " ".join(report.summary)


def check(view: View, peer: Peer, method: str, body: object) -> None:
    node_id = body.node_id if isinstance(body, BackupSource) else WORKER.id
    call = NodeCall(peer=peer, node_id=node_id, method=method, body=codec.unstructure(body))
    METHODS[method].check(view, call)


def client(role: AccessRole, *stacks: str) -> Peer:
    return evolve(WORKER, role=PeerRole.CLIENT, access=Access(role=role, stacks=stacks))


BODIES = {
    backups.MAKE: BackupSource(node_id=WORKER.id, volume="s_data"),
    **dict.fromkeys((backups.READ, backups.REMOVE), backups.backup_name("s_data", 0, 1)),
    **dict.fromkeys((backups.STAGE, backups.PUT, backups.DISCARD), Upload(id="1", volume="s_data")),
}


@pytest.mark.parametrize("method", BODIES)
def test_only_deployers_of_its_stack_reach_a_volumes_data(method: str) -> None:
    check(View(), client(AccessRole.DEPLOY, "s"), method, BODIES[method])
    for peer in (client(AccessRole.VIEW), client(AccessRole.DEPLOY, "t"), WORKER):
        with pytest.raises(Denied):
            check(View(), peer, method, BODIES[method])


def test_a_stack_cannot_schedule_the_backup_of_a_foreign_volume() -> None:
    spec = evolve(stack("keep: 1", "name: t_data"), services=())
    with pytest.raises(Denied, match="t_data"):
        check_command(PutStack(spec=spec), "ci", client(AccessRole.DEPLOY, "s").access, View())


def test_a_worker_gets_only_the_backup_that_it_should_keep_now() -> None:
    cluster = JobCluster(*stack("to: w, node: n1").jobs)
    source = BackupSource(node_id=cluster.view.find_node("n1").id, volume="s_data")

    def ask(body: BackupSource) -> None:
        nodes = cluster.view.nodes.set(WORKER.id, evolve(builders.node("w"), id=WORKER.id))
        check(evolve(cluster.view, nodes=nodes), WORKER, backups.MAKE, body)

    with pytest.raises(Unavailable):
        ask(source)
    cluster.propose(RunJob(job_id=cluster.job(JOB).id))
    ask(source)
    for other in (evolve(source, before=("id",)), evolve(source, volume="s_other")):
        with pytest.raises((Denied, Unavailable)):
            ask(other)


@pytest.mark.parametrize("down", ["source", "keeper"])
@pytest.mark.parametrize("returns", [True, False])
async def test_a_run_waits_a_while_for_a_node_that_is_down(
    monkeypatch: pytest.MonkeyPatch, down: str, returns: bool
) -> None:
    """A node that restarts slowly counts as down for a moment."""
    cluster = JobCluster(*stack("node: source, to: keeper").jobs)
    cluster.propose(RunJob(job_id=cluster.job(JOB).id))
    [run] = cluster.view.runs.values()
    nodes = {name: builders.node(name) for name in ("source", "keeper")}
    healed = build_view(View(), nodes=nodes.values())
    nodes[down] = evolve(nodes[down], state=NodeState.DOWN)
    manager, link = MagicMock(), MagicMock()
    manager.driver.feed.view = build_view(View(), nodes=nodes.values())
    manager.proposals.propose = AsyncMock()
    link.stream.return_value.__aenter__.return_value.__aiter__.return_value = [Chunk()]

    def pauses() -> Iterator[float]:
        yield 0
        if returns:
            manager.driver.feed.view = healed

    monkeypatch.setattr(leader, "PAUSES_S", pauses())
    runner = leader.BackupRunner(manager, AsyncMock(return_value=link))
    await runner._carry_out(run, cluster.job(JOB).spec.service.backup, 1)
    [end] = manager.proposals.propose.await_args.args
    phase, words = (RunPhase.COMPLETE, "kept on keeper") if returns else (RunPhase.FAILED, "down")
    assert (end.phase, end.message.endswith(words)) == (phase, True), end.message
