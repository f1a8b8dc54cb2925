"""Select the findings of `doctor` about one topic."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import wraps
from itertools import chain

from meshswarm.actions.doctor.cluster_checks import (
    check_cluster,
    check_copies,
    check_free_space,
)
from meshswarm.actions.doctor.finding import Finding, error, findings_of
from meshswarm.actions.doctor.gather_cluster import ClusterFacts
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.model.task import Reason, Task
from meshswarm.reports.explain.ways_out import Outage
from meshswarm.reports.problems import backups, managers
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.problems.services import of_outage
from meshswarm.reports.problems.setup import of_setup
from meshswarm.store.view import View, build_view
from tests.support.fake_cluster import managers as answers_of


def _as_check[**P](find: Callable[P, Iterable[Problem]]) -> Callable[P, Iterator[Finding]]:
    return wraps(find)(lambda *given, **named: findings_of(find(*given, **named)))


check_clocks = _as_check(managers.of_clocks)
check_backups = _as_check(backups.of_backups)


def _only(check: str, view: View, now_ms: int = 0) -> Iterator[Finding]:
    found = problems_in(view, now_ms)
    return findings_of(problem for problem in found if problem.code.check == check)


def check_git(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the git sources, their stacks, and whether each manager could follow them."""
    programs = findings_of(x for x in of_setup(View(), facts.answers) if x.code.check == "git")
    return chain(programs, _only("git", facts.view, facts.now_ms))


def check_standbys(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the volume groups, and name each copy with its lag."""
    copies = check_copies(facts, problems_in(facts.view, facts.now_ms))
    return chain(_only("standby", facts.view, facts.now_ms), copies)


def check_disk_space(facts: ClusterFacts) -> Iterator[Finding]:
    """Judge the free space on the nodes' disks."""
    view = build_view(View(), nodes=facts.nodes or ())
    return chain(_only("disk", view), check_free_space(facts))


def check_overlay(nodes: Sequence[Node], networks: Sequence[Network]) -> Iterator[Finding]:
    """Judge the overlay."""
    view = build_view(View(), nodes=nodes, networks=networks)
    facts = ClusterFacts(answers=answers_of("n1", leader="n1"), client_version="", view=view)
    return (finding for finding in check_cluster(facts) if finding.check == "overlay")


def check_services(view: View, explained: Collection[str]) -> Iterator[Finding]:
    """Judge the services, except those that are explained."""
    found = [*_only("data", view), *_only("services", view)]
    return (
        finding for finding in found if finding.problem and finding.problem.subject not in explained
    )


def check_outages(view: View, found: Iterable[Outage]) -> Iterator[Finding]:
    """Return an error for each outage."""
    return findings_of(of_outage(view, outage) for outage in found)


def check_data(tasks: Sequence[Task]) -> Iterator[Finding]:
    """Return an error for each task that waits for a mount."""
    waiting = (x for x in tasks if x.is_live and x.status.reason is Reason.MOUNT_FAILED)
    said = (f"{task.service_name}: {task.status.message}" for task in waiting)
    return (error("data", text, hint="meshswarm help volumes") for text in said)
