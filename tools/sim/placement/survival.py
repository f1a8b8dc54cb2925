"""Judge a stack's verdict by cutting the power of each host in a trial."""

from collections import Counter
from collections.abc import Iterator

from meshswarm.forecast.forecast import Question
from meshswarm.forecast.verdicts import verdicts
from meshswarm.ids import NodeId
from meshswarm.reports.verdict import Gap, Survival, Verdict
from tools.sim.placement.capacity import Apps
from tools.sim.placement.cluster import Cluster
from tools.sim.placement.trial import Trial

SLACK_MS = 9_000
"""This world's agents take a second for each report, and its clock skips ahead while they wait."""


def misjudged(cluster: Cluster, apps: Apps, copy_s: int, counts: Counter[str]) -> Iterator[str]:
    """Yield where the verdicts of a cluster at rest differ from what the loss of a host does."""
    if not any(app.stack for app in apps.values()) or len(cluster.off_since) > 1:
        return  # a third lost host would be a mass outage
    for verdict in verdicts(cluster.view, Question(), cluster.now_ms):
        counts[f"verdicts: {verdict.outcome.value}"] += 1
        own = [app for app in apps.values() if app.stack == verdict.stack]
        names = {app.name for app in own if app.replicas or app.is_global}
        if all(caveat.code is not Gap.NOT_RUNNING for caveat in verdict.exceptions):
            for host in (node_id for node_id in cluster.hosts if node_id not in cluster.off_since):
                found = _after_cut(Trial(cluster, copy_s), host, names, verdict)
                yield from (f"{verdict.sentence}; but without {host}, {text}" for text in found)
        primaries = {cluster.holder_of(app.volume) for app in own if app.standby == "joint"} - {
            None
        }
        if verdict.survives and len(primaries) > 1:
            yield f"{verdict.sentence}; but its data comes from different moments"


def _after_cut(trial: Trial, host: NodeId, names: set[str], verdict: Verdict) -> Iterator[str]:
    cluster, cut_ms = trial.cluster, trial.cluster.now_ms
    cluster.off_since[host] = cut_ms

    def down() -> list[str]:
        return sorted(names - {task.service_name for task in cluster.running()})

    if not trial.reaches(lambda: not down()):
        if verdict.outcome is not Survival.FAILS or host not in verdict.fatal_nodes:
            yield f"{down()[0]} stays down"
    elif verdict.survives and cluster.now_ms - cut_ms > 1_000 * (verdict.back_s or 0) + SLACK_MS:
        yield f"it takes {(cluster.now_ms - cut_ms) // 1_000} s"
    elif host in verdict.fatal_nodes and not trial.reaches(lambda: bool(down())):
        yield "all services return"
    switches = (x for row in cluster.view.volume_sets.values() for x in row.history)
    if verdict.loss_s == 0 and any(
        switch.at_ms > cut_ms and switch.lost_ms != 0 for switch in switches
    ):
        yield "writes are lost"
