"""Find the problems that the answers of the managers show, and those of clocks."""

from collections.abc import Iterator, Mapping, Sequence, Set
from statistics import median_low

from meshswarm.answers import LOCKED, Answer, ManagerStatus, leader_of
from meshswarm.control.clock import AHEAD_MS
from meshswarm.control.nodes.events import LEADER
from meshswarm.control.standby.standbys import ANSWERING
from meshswarm.formats.text_codes import NO_CONNECTION
from meshswarm.formats.wording import listed, span
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.raft.quorum import majority_of
from meshswarm.reports.managers import (
    LAG_MAX,
    differences,
    fenced_sentences,
    votes_of,
    without_leader,
)
from meshswarm.reports.problems.codes import ADVICE, WARNING, Code
from meshswarm.reports.problems.problem import ClockReading, Problem, run
from meshswarm.store.view import View

THIS_MACHINE = "this machine"

CLOCK_MS, WRONG_CLOCK_MS = 1_000.0, 60_000
"""The differences between two clocks beyond which advice, and a warning, are due."""

HAND_OVER_MS = 10_000
"""How long a witness may lead before that is a problem."""

TIME_HINT = "wait 10 minutes; if the time is still wrong then, see `meshswarm help hosts`"


def of_quorum(
    answers: Sequence[Answer], start: str, silent: Set[str] = frozenset()
) -> Iterator[Problem]:
    """Yield whether a manager leads, which managers are missing, and how many may be lost.

    `start` is the command that starts a node, with `{name}` for its name. No manager hears the
    nodes in `silent`.
    """
    leader = leader_of(answers)
    active = {peer.name for peer in leader.peers if peer.active} if leader is not None else set()
    cut = {name for pair in broken_links(answers) for name in pair}
    for answer in answers:
        if answer.error is not None:
            yield _of_silent(answer, answer.error.message, start, answer.name in active - silent)
        elif answer.relayed_because and answer.name not in cut:  # else `of_links` names the link
            yield _of_silent(answer, answer.relayed_because, start, is_reached=True)
    if leader is None:
        said, hint = without_leader(answers)
        yield Problem(Code.NO_LEADER, "cluster", "no leader answers", said, remedies=run(hint))
        for text in fenced_sentences(answers):
            remedies = run(start.format(name="NODE"))
            yield Problem(Code.TASKS_FENCED, "cluster", "tasks are fenced", text, remedies=remedies)
    else:
        yield from _of_margin(answers, leader, silent)


def _of_silent(answer: Answer, error: str, start: str, is_reached: bool) -> Problem:
    name, port = answer.name, answer.address.rpartition(":")[2]
    said = f"manager {name} does not answer at {answer.address}"
    why = error.removeprefix(NO_CONNECTION.format(name=name))
    if is_reached:
        more, remedies = ("the other managers reach it",), run(f"ufw allow {port}/tcp", name)
        return Problem(Code.MANAGER_BLOCKED, name, said, why, more=more, remedies=remedies)
    remedies = run(start.format(name=name), name)
    return Problem(Code.MANAGER_SILENT, name, said, why, remedies=remedies, node=name)


def _absent(answers: Sequence[Answer], leader: ManagerStatus, silent: Set[str]) -> list[str]:
    """Return the names of the voters that take no part in the leader's decisions."""
    # The leader clears `active` at each check of its quorum, so a manager's own word counts too.
    active = {peer.name for peer in leader.peers if peer.active}
    behind = {peer.name for peer in leader.peers if peer.lag > LAG_MAX} | silent
    following = {x.name for x in answers if x.status and x.status.leader_id == leader.id}
    present, recovering = (
        {leader.name, *active, *(following - behind)},
        votes_of(answers).recovering,
    )
    return sorted(x for id_, x in leader.voters.items() if x not in present or id_ in recovering)


def broken_links(answers: Sequence[Answer]) -> set[frozenset[str]]:
    """Return the pairs of names that `of_links` reports."""
    return {frozenset((answer.name, other.name)) for answer, other, _ in _unreached(answers)}


def needed_managers(view: View, answers: Sequence[Answer]) -> list[Node]:
    """Return the running managers after whose loss no other one could gather a majority.

    The missing votes and broken links are those that `of_quorum` and `of_links` report.
    """
    managers = [node for node in view.sorted_nodes() if node.role is NodeRole.MANAGER]
    running = [node for node in managers if node.state is not NodeState.DOWN]
    voting, broken = {node.name for node in running}, broken_links(answers)
    if (leader := leader_of(answers)) is not None:
        absent = _absent(answers, leader, silent_nodes(view))
        # A manager that lacks only its link to the leader can vote for another one.
        voting -= {name for name in absent if frozenset((name, leader.name)) not in broken}

    def has_majority(names: Set[str]) -> bool:
        votes = (sum(frozenset((own, other)) not in broken for other in names) for own in names)
        return max(votes, default=0) >= majority_of(len(managers))

    return [node for node in running if not has_majority(voting - {node.name})]


def silent_nodes(view: View) -> set[str]:
    """Return the names of the nodes that no manager hears."""
    return {node.name for node in view.nodes.values() if node.state not in ANSWERING}


def _of_margin(
    answers: Sequence[Answer], leader: ManagerStatus, silent: Set[str]
) -> Iterator[Problem]:
    absent, managers = _absent(answers, leader, silent), len(leader.voters)
    if absent:
        spare = (managers - 1) // 2 - len(absent)
        said = f"{managers - len(absent)} of {managers} managers take part in decisions"
        left = "no further one may fail" if spare <= 0 else f"{spare} more may fail"
        more = (f"the majority lacks {listed(absent)}",)
        yield Problem(Code.MAJORITY_THIN, "cluster", said, left, more=more, node=absent[0])
    if managers and managers % 2 == 0:
        said = f"{managers} managers survive no more failures than {managers - 1} would"
        yield Problem(Code.EVEN_MANAGERS, "cluster", said)


def of_witness(view: View, answers: Sequence[Answer], now_ms: int) -> Iterator[Problem]:
    """Yield a problem if a witness leads, and has found no server to hand over to."""
    leader = leader_of(answers)
    if leader is None or not view.is_witness(leader.id):
        return
    events = view.nodes[leader.id].events
    since_ms = max((event.at_ms for event in events if event.event == LEADER), default=now_ms)
    if now_ms - since_ms > HAND_OVER_MS:
        code, said = (
            Code.WITNESS_LEADS,
            f"the witness {leader.name} leads, and no server takes over",
        )
        more = ("backups, certificates, DNS records, alerts, git sources and autoscaling wait",)
        yield Problem(
            code, "cluster", said, more=more, since_ms=since_ms, remedies=run(code.command)
        )


def of_links(answers: Sequence[Answer]) -> Iterator[Problem]:
    """Yield the managers that others do not reach. Managers that answer nobody are left out."""
    for answer, other, reason in _unreached(answers):
        source, port = answer.address.rpartition(":")[0], other.address.rpartition(":")[2]
        said = f"{answer.name} does not reach {other.name} at {other.address}"
        rule = f"ufw allow from {source.strip('[]')} to any port {port} proto tcp"
        yield Problem(Code.LINK_BROKEN, other.name, said, reason, remedies=run(rule, other.name))


def _unreached(answers: Sequence[Answer]) -> Iterator[tuple[Answer, Answer, str]]:
    """Yield each manager, another one that answers but that it does not reach, and the reason."""
    answering = {answer.name: answer for answer in answers if answer.status is not None}
    for answer in answers:
        for name, reason in answer.status.unreached.items() if answer.status else ():
            if name in answering:
                yield answer, answering[name], reason


def of_managers(answers: Sequence[Answer]) -> Iterator[Problem]:
    """Yield what the managers say of their own states and votes."""
    for here, there, index in differences(answers):
        said = f"{here} found that the state of {there} differs, up to entry {index}"
        yield Problem(
            Code.STATE_DIFFERS, there, said, remedies=run(Code.STATE_DIFFERS.command, there)
        )
    code, votes = Code.MANAGER_LIMITED, votes_of(answers)
    for status in (answer.status for answer in answers if answer.status is not None):
        name, look = status.name, run(code.command, status.name)
        if status.raft_state == LOCKED:
            said = f"{name} is locked, and takes part in no decision"
            yield Problem(code, name, said, remedies=run("meshswarm cluster unlock"))
        elif why := votes.why_not(status.id):
            yield Problem(code, name, f"{name} {why}", remedies=look)
        elif status.unfit_because:
            said = f"{name} cannot lead"
            yield Problem(code, name, said, status.unfit_because, remedies=look, node=name)


def manager_clocks(answers: Sequence[Answer]) -> dict[str, ClockReading]:
    """Return the clocks of this machine and of the managers that answered."""
    clocks = {THIS_MACHINE: ClockReading(ahead_ms=0.0, within_ms=0.0)}
    for answer in answers:
        if answer.status is not None and answer.status.clock_ms is not None:
            clocks[answer.name] = ClockReading.of(
                answer.status.clock_ms, answer.asked_ms, answer.answered_ms
            )
    return clocks


def of_clocks(
    clocks: Mapping[str, ClockReading],
    log_ahead_ms: float = float("-inf"),
    limit_ms: float = CLOCK_MS,
) -> Iterator[Problem]:
    """Yield the clocks that differ by more than `limit_ms`, also the log's. Most clocks are taken
    to be right; of two, the earlier one."""
    usual_ms, usual = median_low((clock.ahead_ms, name) for name, clock in clocks.items())
    reference = "most clocks" if len(clocks) > 2 else f"the clock of {usual}"
    hint = TIME_HINT
    for name, clock in clocks.items():
        off_ms = clock.ahead_ms - usual_ms
        if (surely_ms := abs(off_ms) - clock.within_ms) > limit_ms:
            hint, side = f"correct the clock first, then {TIME_HINT}", "ahead of"
            yield Problem(
                Code.CLOCK_WRONG,
                name,
                f"the clock of {name} is {span(abs(off_ms))} "
                f"{side if off_ms > 0 else 'behind'} {reference}",
                severity=WARNING if surely_ms > WRONG_CLOCK_MS else ADVICE,
                remedies=run(Code.CLOCK_WRONG.command, "" if name == THIS_MACHINE else name),
            )
    if (ahead_ms := log_ahead_ms - usual_ms) > AHEAD_MS + limit_ms:
        said = f"the cluster's time is {span(ahead_ms)} ahead of {reference}"
        yield Problem(
            Code.TIME_AHEAD,
            "cluster",
            f"{said}, so jobs and backups run early",
            severity=WARNING if ahead_ms > AHEAD_MS + WRONG_CLOCK_MS else ADVICE,
            remedies=run(hint),
        )
