"""Judge the list of problems by what runs, and by what a loss or a remedy really leads to."""

from collections.abc import Iterator, Sequence
from functools import partial

from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability
from meshswarm.reports.problems.codes import ERROR, Code
from meshswarm.reports.problems.problem import Problem
from meshswarm.store.commands import RollBackService, UpdateNode
from tools.sim.placement.capacity import Apps, may_outrank
from tools.sim.placement.cluster import POLICY, Cluster
from tools.sim.placement.trial import Trial

_LOSSY = ("standby", "backup", "volume_backup", "empty")
"""The kinds of remedies that can lose data, from the least to the most harmful."""


def is_knowable(cluster: Cluster) -> bool:
    """Return whether each lost host has been silent for long enough to be missed."""
    return all(
        cluster.now_ms - since_ms > POLICY.suspect_ms for since_ms in cluster.off_since.values()
    )


def unserved(cluster: Cluster, apps: Apps) -> list[str]:
    """Return the services that should run, and have no running task."""
    running = {task.service_name for task in cluster.running()}
    wanted = (app.name for app in apps.values() if app.replicas or app.is_global)
    return [name for name in wanted if name not in running]


def unprotected(cluster: Cluster, apps: Apps, copy_s: int) -> Iterator[str]:
    """Cut the power of each primary in a trial, and yield the services that do not return."""
    protected = [app for app in apps.values() if app.standby and app.replicas]
    for primary in sorted({x for app in protected if (x := cluster.holder_of(app.volume))}):
        names = {app.name for app in protected if cluster.holder_of(app.volume) == primary}
        trial = Trial(cluster, copy_s)
        trial.cluster.off_since[primary] = cluster.now_ms
        if trial.reaches(partial(_run, trial.cluster, names)):
            continue
        moved = {x.service_name for x in trial.cluster.running() if x.id not in cluster.view.tasks}
        for name in sorted(names.intersection(unserved(trial.cluster, apps))):
            if not any(may_outrank(apps, other, name) for other in moved):
                yield f"all is well, but {name} would stay down after the loss of {primary}"


def _run(cluster: Cluster, names: set[str]) -> bool:
    return names <= {task.service_name for task in cluster.running()}


def false_alarms(cluster: Cluster, apps: Apps, problems: Sequence[Problem]) -> Iterator[str]:
    """Yield the errors of a cluster at rest in which all hosts are on and all tasks run."""
    live = {task.id for task in cluster.view.tasks.values() if task.is_live}
    is_whole = live <= {task.id for task in cluster.running()} and not unserved(cluster, apps)
    for problem in problems if is_whole and not cluster.off_since else ():
        if (
            problem.severity is ERROR and problem.code is not Code.ROLLOUT_FAILED
        ):  # it waits for a person
            yield f"everything runs, but {problem.key} is an error: {problem.sentence}"


def bad_remedies(cluster: Cluster, problems: Sequence[Problem], copy_s: int) -> Iterator[str]:
    """Follow each first remedy in a trial, and yield those that fail or do needless harm."""
    for problem in (problem for problem in problems if problem.is_trouble and problem.remedies):
        first, trial = problem.remedies[0], Trial(cluster, copy_s)
        said = f"the first remedy of {problem.key}, {str(first).strip()!r},"
        harms = [_LOSSY.index(x.kind) if x.kind in _LOSSY else -1 for x in problem.remedies]
        if harms[0] > min(harms):
            yield f"{said} loses more than a later one"
        try:
            is_followed = _follow(trial, problem)
        except MeshswarmError as refusal:
            yield f"{said} is refused: {refusal.message}"
            continue
        if is_followed and not trial.reaches(partial(_is_over, trial, problem)):
            yield f"{said} does not end it"
        elif is_followed and _has_lost_writes(trial.cluster, cluster.now_ms):
            yield f"{said} loses writes"


def _follow(trial: Trial, problem: Problem) -> bool:
    """Carry out the first remedy. Return False if it is nothing that this world can do."""
    cluster, first = trial.cluster, problem.remedies[0]
    match first.command.split():
        case ["meshswarm", "node", "activate", name]:
            trial.user.commit(UpdateNode(node_id=NodeId(name), availability=Availability.ACTIVE))
        case ["meshswarm", "rollback", name]:
            trial.user.commit(RollBackService(service_id=cluster.view.find_service(name).id))
        case _ if first.kind == "wait" and (name := first.node or problem.node):
            if name in cluster.off_since:
                trial.user.boot(NodeId(name))
        case _:
            return False
    return True


def _is_over(trial: Trial, problem: Problem) -> bool:
    """Return whether the problem is gone, or is now about another node."""
    same = (problem.key, problem.node, problem.occurrence)
    return all((x.key, x.node, x.occurrence) != same for x in trial.problems() if x.is_trouble)


def _has_lost_writes(cluster: Cluster, since_ms: int) -> bool:
    """Return whether a takeover has lost writes since then. One from a host that is still off does
    not count: a remedy may unblock it, but the loss of the host has caused it."""
    switches = (switch for row in cluster.view.volume_sets.values() for switch in row.history)
    new = (switch for switch in switches if switch.at_ms >= since_ms and switch.lost_ms != 0)
    return any(switch.source not in cluster.off_since for switch in new)
