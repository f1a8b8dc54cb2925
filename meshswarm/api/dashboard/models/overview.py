"""The overview: the answer in a sentence, then the services with their trouble on top."""

from collections import Counter
from collections.abc import Sequence
from urllib.parse import urlencode

from attrs import evolve, frozen

from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.models.hosts import (
    MAX_IN_RAIL,
    Host,
    HostList,
    about_hosts,
    about_quorum,
    host_list,
    hosts_of,
)
from meshswarm.api.dashboard.models.outage import about_ways
from meshswarm.api.dashboard.models.services import Condition, ServiceState
from meshswarm.api.dashboard.models.survey import Scene, Survey
from meshswarm.api.dashboard.models.usage import Curve, Usage, curve, percent
from meshswarm.api.dashboard.models.words import (
    Age,
    Link,
    Part,
    Sentence,
    Stress,
    Tone,
    as_sentence,
    counted,
    job_link,
    listed,
    service_link,
)
from meshswarm.api.dashboard.state_buttons import idle_job_buttons, job_buttons
from meshswarm.control.explain.standby_losses import LOSS_ALERT_MS, loss_sentence, recent_losses
from meshswarm.control.explain.ways_out import ways_out
from meshswarm.control.nodes.mass_outage import tell_mass_outage
from meshswarm.model.alert import ON_HOLD
from meshswarm.model.job import Job
from meshswarm.model.node import NodeState
from meshswarm.model.task import Reason
from meshswarm.reports import git
from meshswarm.reports.event_history import Event
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.view import View

MANY = 40
"""With more services, the quiet ones are only counted for each stack."""

MAX_ROWS = 100
"""The services on one page."""

MAX_BARS = 60

NO_STACK = "-"
"""Stands for the services outside all stacks. No stack can have this name."""

SHARED = (Reason.NODE_DOWN, Reason.PULL_FAILED, Reason.DISK_FULL, Reason.RUNTIME_UNAVAILABLE)
"""Services with one of these reasons have the same cause, even if their messages differ."""


@frozen(kw_only=True)
class IdleJob:
    """A row of the overview's list of jobs."""

    name: str
    stack: str | None
    detail: str
    buttons: Sequence[Button]
    last: ServiceState | None = None
    """The last run, if it is kept."""


def idle_jobs(survey: Survey) -> list[Job]:
    """Return the jobs of which the survey lists no run, by name."""
    return [job for job in all_jobs(survey) if job.id not in survey.last_runs]


def all_jobs(survey: Survey) -> list[Job]:
    """Return the jobs: those in trouble first, then by name."""
    failing, jobs = survey.failing_jobs, survey.view.jobs.values()
    return sorted(jobs, key=lambda job: (job.spec.name not in failing, job.spec.name))


def row_of(job: Job, survey: Survey | None = None) -> IdleJob:
    """Return what the overview says of the job and, with a survey, of its last run."""
    parts = ["Its last run is not kept" if job.runs else "Has not run yet"]
    last, buttons = None, idle_job_buttons(job)
    if survey is not None and (last := survey.last_runs.get(job.id)):
        parts = [] if last.cause else [f"Run {job.runs} is {last.detail}"]
        buttons = job_buttons(survey.view, last.service)
    if schedule := job.spec.schedule:
        state = "paused" if job.is_paused else "scheduled"
        parts.append(f"{state}: `{schedule.cron}` in {schedule.timezone}")
    return IdleJob(
        name=job.spec.name,
        stack=job.spec.stack,
        detail="; ".join(parts),
        buttons=buttons,
        last=last,
    )


@frozen(kw_only=True)
class Filter:
    """Which services the list shows."""

    show: str = ""
    """A condition; empty for all."""
    stack: str = ""
    q: str = ""
    """A part of the name, the image or a host."""
    page: int = 1

    def admits(self, state: ServiceState) -> bool:
        """Return whether the service has the stack and the text. `show` is left to the caller."""
        return self.matches(state.service.spec.stack, state.name, state.image, *state.hosts)

    def matches(self, stack: str | None, *words: str) -> bool:
        """Return whether the stack is the chosen one, and one of the words contains the text."""
        if self.stack and self.stack != (stack or NO_STACK):
            return False
        text = self.q.strip().lower()
        return not text or any(text in it.lower() for it in words)

    def address(self, **changes: str | int) -> str:
        """Return the address of the first page of this filter, with some values changed."""
        values = {"show": self.show, "stack": self.stack, "q": self.q} | changes
        query = urlencode({name: value for name, value in values.items() if value})
        return f"/ui/?{query}" if query else "/ui/"


@frozen(kw_only=True)
class Overview:
    """The content of the overview."""

    says: Sequence[Sentence]
    """The answer, then the lines below it."""
    is_empty: bool
    chosen: Filter
    counts: Sequence[tuple[Condition, int]]
    rows: Sequence[ServiceState]
    more: int
    """The number of rows on later pages."""
    stacks: Sequence[tuple[str, int]]
    """The number of quiet services in each stack, if `rows` leaves them out."""
    jobs: Sequence[IdleJob]
    more_jobs: int
    hosts: HostList
    use: Sequence[Curve]
    memory: Sequence[float]
    """In a large cluster, the share of memory in use of evenly chosen hosts, the fullest first."""
    events: Sequence[Event]


def overview(scene: Scene, chosen: Filter) -> Overview:
    """Return the overview."""
    survey, hosts = scene.survey, hosts_of(scene)
    admitted = [state for state in survey.listed if chosen.admits(state)]
    counts = Counter(state.condition for state in admitted)
    rows = [state for state in admitted if chosen.show in ("", state.condition)]
    stacks: Counter[str] = Counter()
    if len(rows) > MANY and chosen == Filter(page=chosen.page):
        quiet = [state for state in rows if state.condition is Condition.QUIET]
        stacks.update(state.service.spec.stack or NO_STACK for state in quiet)
        rows = rows[: len(rows) - len(quiet)]
    end = chosen.page * MAX_ROWS
    rows, more = rows[end - MAX_ROWS : end], max(0, len(rows) - end)
    for number, row in enumerate(rows):
        if row.button and row.condition.tone is not Tone.MOVE:
            rows[number] = evolve(row, button=row.button.as_advice())
            break
    jobs = all_jobs(survey) if chosen.page == 1 and not chosen.show else []
    jobs = [job for job in jobs if chosen.matches(job.spec.stack, job.spec.name)]
    memory = sorted((host.memory for host in hosts if host.memory is not None), reverse=True)
    return Overview(
        says=about_quorum(scene.quorum)
        or [*_about_losses(survey), *answer(scene, hosts), *_about_backups(survey)],
        is_empty=not survey.listed and not survey.view.jobs,
        chosen=chosen,
        counts=[(one, counts[one]) for one in Condition if counts[one] or one == chosen.show],
        rows=rows,
        more=more,
        stacks=sorted(stacks.items()),
        jobs=[row_of(job, survey) for job in jobs[:MANY]],
        more_jobs=max(0, len(jobs) - MANY),
        hosts=host_list(hosts),
        use=_use(scene.usage),
        memory=memory[:: 1 + (len(memory) - 1) // MAX_BARS] if len(memory) > MAX_IN_RAIL else (),
        events=survey.events,
    )


def flag(scene: Scene) -> tuple[Tone, str]:
    """Return the worst news in two words, for the top line and the tab of every page."""
    if scene.quorum.leader is None:
        return (Tone.DOWN, "no majority") if scene.quorum.is_lost else (Tone.WARN, "no leader")
    for condition in (Condition.DOWN, Condition.SHORT, Condition.FAILING):
        if number := scene.survey.counts[condition]:
            return condition.tone, f"{number:,} {condition}"
    if backups.is_held(scene.survey.view):
        return Tone.WARN, "on hold"
    down = sum(node.state is NodeState.DOWN for node in scene.survey.view.nodes.values())
    if not down and (jobs := scene.survey.failing_jobs):
        return Tone.WARN, f"{counted(len(jobs), 'job')} failing"
    return (Tone.WARN, f"{counted(down, 'node')} down") if down else (Tone.OK, "")


def answer(scene: Scene, hosts: Sequence[Host]) -> list[Sentence]:
    """Return what is so, the worst first: trouble of services, of nodes, of jobs, or all well."""
    survey = scene.survey
    found = [
        _about_services(survey, condition)
        for condition in (Condition.DOWN, Condition.SHORT, Condition.FAILING)
        if survey.counts[condition]
    ]
    of_hosts = about_hosts(hosts, scene.quorum) + _about_jobs(survey) + about_git(survey.view)
    if outage := tell_mass_outage(survey.view):
        of_hosts.insert(0, Sentence(Tone.WARN, (as_sentence(outage),)))
    if stuck := [state.outage for state in survey.listed if state.outage and state.outage.is_total]:
        alike = [service_link(one.service) for one in stuck if one.state == stuck[0].state]
        lead = (*listed(alike), " is " if len(alike) == 1 else " are ", Stress(stuck[0].state), ".")
        ways = ways_out(survey.view, stuck[0]) if len(stuck) == 1 else ()
        others = found[1:] if len(alike) == survey.counts[Condition.DOWN] else found
        return [Sentence(Tone.DOWN, lead), *about_ways(ways), *(of_hosts + others)[:2]]
    if found:
        return [evolve(found[0], rest=_the_others(survey)), *(of_hosts + found[1:])[:2]]
    if of_hosts:
        first = of_hosts[0]
        details = [Sentence(Tone.OK, (), first.rest)] if first.rest else []
        return [evolve(first, rest=_the_others(survey)), *details, *of_hosts[1:]]
    if not survey.listed and not survey.view.jobs:
        ready = counted(len(hosts), "node is", "nodes are")
        return [Sentence(Tone.OK, ("Nothing runs here yet.",), f"{ready} ready.")]
    if not survey.listed:
        if running := sum(not run.phase.is_over for run in survey.view.runs.values()):
            under_way = counted(running, "run of a job is", "runs of jobs are")
            return [Sentence(Tone.OK, ("All is well.",), f"{under_way} under way.")]
        waits = counted(len(survey.view.jobs), "job waits", "jobs wait")
        return [Sentence(Tone.OK, ("All is well.",), f"{waits} for a run.")]
    changing = [state for state in survey.listed if state.condition is Condition.CHANGING]
    if waiting := [state for state in changing if not state.serving and state.desired]:
        names = listed([service_link(state.name) for state in waiting])
        verb = " is starting." if len(waiting) == 1 else " are starting."
        return [Sentence(Tone.MOVE, (*names, verb), _the_others(survey))]
    runs = counted(len(survey.listed), "service runs", "services run")
    found = [Sentence(Tone.OK, ("All is well.",), f"{runs} on {counted(len(hosts), 'node')}.")]
    if changing:
        names = listed([service_link(state.name) for state in changing])
        verb = " is changing." if len(changing) == 1 else " are changing."
        found.append(Sentence(Tone.MOVE, (*names, verb)))
    return found


def _about_losses(survey: Survey) -> list[Sentence]:
    """Return a sentence on a takeover that has just lost writes, unless a person must act first."""
    view, now_ms = survey.view, survey.at_ms
    if any(state.outage for state in survey.listed):
        return []
    return [
        Sentence(Tone.WARN, (f"{loss_sentence(view, row, now_ms)}.",))
        for row in sorted_sets(view)
        if any(now_ms < one.at_ms + LOSS_ALERT_MS for one in recent_losses(row, now_ms))
    ][:1]


def _about_jobs(survey: Survey) -> list[Sentence]:
    """Return a sentence if the last run of any job is in trouble."""
    jobs = survey.failing_jobs
    names = listed([job_link(name) for name in jobs])
    if len(jobs) > 1:
        return [Sentence(Tone.WARN, ("The jobs ", *names, " are ", Stress("failing"), "."))]
    return [Sentence(Tone.WARN, ("The job ", *names, *predicate(one))) for one in jobs.values()]


def about_git(view: View) -> list[Sentence]:
    """Return a sentence if a git source, or a stack that follows one, is in trouble."""
    names = dict.fromkeys(name for name, _ in git.troubles(view, view.clock_ms))
    links = listed([Link(name, "/ui/git") for name in names])
    lead = (*links, " is " if len(names) == 1 else " are ", Stress("out of step"), " with git.")
    return [Sentence(Tone.WARN, lead)] if names else []


def _about_backups(survey: Survey) -> list[Sentence]:
    """Return a sentence if the cluster is on hold, or else on the first trouble of its backups."""
    if backups.is_held(survey.view):
        return [Sentence(Tone.WARN, (as_sentence(ON_HOLD),), as_sentence(backups.RESUME))]
    return [
        Sentence(Tone.WARN, (as_sentence(one.text, [one.subject]),), f"`{one.command}`")
        for one in backups.troubles(survey.view, survey.at_ms)
    ][:1]


def _about_services(survey: Survey, condition: Condition) -> Sentence:
    states = [state for state in survey.listed if state.condition is condition]
    first = states[0]
    if len(states) == 1:
        return Sentence(condition.tone, (service_link(first.name), *predicate(first)))
    lead: tuple[Part, ...] = (f"{len(states):,} services are ", Stress(condition.value))
    if condition is Condition.SHORT:
        lead += (" of replicas",)
    causes = {(one.cause, "" if one.reason in SHARED else one.detail) for one in states}
    if len(causes) > 1:
        return Sentence(condition.tone, (*lead, "."))
    cause = first.cause if first.reason is Reason.NODE_DOWN else first.cause.lower()
    return Sentence(condition.tone, (*lead, f" for one reason: {cause.replace('Lost ', 'lost ')}."))


def predicate(state: ServiceState) -> tuple[Part, ...]:
    """Return the words that follow the name of a service in trouble."""
    if state.outage is not None:
        return " is ", Stress(state.outage.state), "."
    if state.condition is Condition.DOWN:
        return " has been ", Stress("down"), " for ", Age(state.since_ms), "."
    if state.condition is Condition.SHORT:
        missing = counted(state.desired - state.serving, "replica")
        return " has been ", Stress(f"{missing} short"), " for ", Age(state.since_ms), "."
    return " ", Stress(state.verdict), "."


def _the_others(survey: Survey) -> str:
    """Return a sentence on the services that are fine."""
    fine = sum(
        state.condition is Condition.QUIET
        or (state.condition is Condition.CHANGING and state.serving > 0)
        for state in survey.listed
    )
    if not fine:
        return ""
    if fine == len(survey.listed):
        return "Every service runs."
    if sum(survey.counts[one] > 0 for one in Condition if one.tone in (Tone.DOWN, Tone.WARN)) > 1:
        return f"{counted(fine, 'service is', 'services are')} well."
    return "The other service runs." if fine == 1 else f"The other {fine:,} services run."


def _use(usage: Usage) -> list[Curve]:
    cpus = sum(stats.cpus for stats in usage.last.values())
    memory = sum(stats.memory_bytes for stats in usage.last.values())
    if not (usage.cluster and cpus and memory):
        return []
    last = usage.cluster[-1]
    cores = [(one.at_ms, one.cores) for one in usage.cluster]
    used = [(one.at_ms, one.memory_bytes) for one in usage.cluster]
    return [
        curve("Processor", percent(min(1, last.cores / cpus)), cores, cpus),
        curve("Memory", percent(min(1, last.memory_bytes / memory)), used, memory),
    ]
