"""The overview: the answer in a sentence, then the services with their trouble on top."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from urllib.parse import urlencode

from attrs import evolve, frozen

from meshswarm.actions.stacks.addresses import service_addresses
from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.lists.page import Row, Section
from meshswarm.api.dashboard.lists.routes import address_links
from meshswarm.api.dashboard.models.data import (
    DATA_PAGE,
    about_data,
    about_last_backup,
    about_losses,
    about_takeovers,
)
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
    host_link,
    job_link,
    listed,
    service_link,
)
from meshswarm.api.dashboard.state_buttons import idle_job_buttons, job_buttons
from meshswarm.control.nodes.mass_outage import tell_mass_outage
from meshswarm.model.alert import ON_HOLD, Alert, AlertKind
from meshswarm.model.entry import ENTRY
from meshswarm.model.job import Job
from meshswarm.model.node import NodeState
from meshswarm.model.task import Reason
from meshswarm.network.endpoints import network_problems
from meshswarm.reports import git
from meshswarm.reports.event_history import Event
from meshswarm.reports.explain.ways_out import ways_out
from meshswarm.reports.problems.standby import findings
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.lookups.volumes import second_writers
from meshswarm.store.view import View

MANY = 40
"""With more services, the quiet ones are only counted for each stack."""

MAX_ROWS = 100
"""The services on one page."""

MAX_BARS = 60

MAX_ON_TOP = 5
"""The alerts, and the apps, that stand above the list of services."""

MANY_ERRORS = 0.05
"""The share of failed requests that gets a colour."""

_OF_GIT = (
    AlertKind.GIT_UNREADABLE,
    AlertKind.COMMIT_FAILED,
    AlertKind.COMMIT_WAITS,
    AlertKind.DRIFT,
)
"""The messages of these alerts can quote values that some roles may not read."""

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
    alerts: Section = Section("Alerts")
    apps: Section = Section("Apps")
    data: Sequence[Sentence] = ()
    """Whether the data is safe, its first risk, and the last backup."""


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
        says=about_quorum(scene.quorum) or answer(scene, hosts),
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
        alerts=_alerts(survey),
        apps=_apps(scene, [state for state in admitted if chosen.show in ("", state.condition)]),
        data=_about_data(survey) if scene.quorum.leader else (),
    )


def _about_data(survey: Survey) -> list[Sentence]:
    verdict, *reasons = about_data(survey.view, survey.at_ms)
    risks = [one for one in reasons if one.tone is Tone.WARN]
    return [verdict, *risks[:1], *about_last_backup(survey.view)]


def _message(survey: Survey, alert: Alert) -> str:
    if alert.kind in _OF_GIT:
        return f"{alert.subject} is out of step with git."
    names = {alert.subject, *survey.view.service_ids, *survey.view.node_ids}
    return re.sub(r": (meshswarm [^;`]*)\.$", r": `\1`", as_sentence(alert.message, names))


def _alerts(survey: Survey) -> Section:
    """Return the table of the alerts that fire."""
    rows = [
        Row((one.kind.value.replace("_", " ").capitalize(), _message(survey, one)), Tone.WARN)
        for one in survey.alerts[:MAX_ON_TOP]
    ]
    return Section("Alerts", ("Alert", "Message"), rows, total=len(survey.alerts))


def _apps(scene: Scene, states: Sequence[ServiceState]) -> Section:
    """Return the table of the services that have an address: the failing first, then the busy."""
    own = {state.name: state for state in states if state.name != ENTRY}
    addresses = service_addresses(scene.survey.view, (one.service for one in own.values()))
    ranked = []
    for name, places in addresses.items():
        requests = scene.usage.requests.get(own[name].service.id)
        per_s, share = (requests.per_s, requests.error_share) if requests else (0.0, 0.0)
        fails, errors = share >= MANY_ERRORS, f"{100 * share:.3g} %"
        figures: tuple[Part, ...] = ("none" if requests else "", "", "")
        if requests and per_s:
            rate = f"{per_s:,.{0 if per_s >= 10 else 2}f}/s"
            latency = f"{requests.p95_ms:,.0f} ms" if requests.p95_ms else ""
            figures = (rate, Stress(errors) if fails else errors, latency)
        tone = Tone.WARN if fails else Tone.OK
        tone = Tone.DOWN if own[name].condition is Condition.DOWN else tone
        row = Row((service_link(name), address_links(places), *figures), tone)
        ranked.append(((list(Tone).index(tone), -per_s, name), row))
    rows = [row for _, row in sorted(ranked)[:MAX_ON_TOP]]
    heads = ("App", "Answers at", "Requests", "Errors", "95 % within")
    return Section("Apps", heads, rows, total=len(ranked))


def flag(scene: Scene) -> tuple[Tone, str]:
    """Return the worst news in two words, for the top line and the tab of every page."""
    if scene.quorum.leader is None:
        return (Tone.DOWN, "no majority") if scene.quorum.is_lost else (Tone.WARN, "no leader")
    survey = scene.survey
    counts = Counter(state.condition for state in survey.listed if not _is_minor(state))
    down = sum(node.state is NodeState.DOWN for node in survey.view.nodes.values())
    if counts[Condition.DOWN]:
        return Tone.DOWN, f"{counts[Condition.DOWN]:,} down"
    news = (
        any(about_losses(survey.view, sorted_sets(survey.view), survey.at_ms)) and "writes lost",
        *(counts[one] and f"{counts[one]:,} {one}" for one in (Condition.SHORT, Condition.FAILING)),
        backups.is_held(survey.view) and "on hold",
        down and f"{counted(down, 'node')} down",
        survey.failing_jobs and f"{counted(len(survey.failing_jobs), 'job')} failing",
        survey.counts[Condition.SHORT] and "1 short",
    )
    worst = next(filter(None, news), None) or (
        survey.alerts and counted(len(survey.alerts), "alert")
    )
    return (Tone.WARN, str(worst)) if worst else (Tone.OK, "")


def _is_minor(state: ServiceState) -> bool:
    """Return whether this is the entry, which lacks a replica while its others serve the apps."""
    return state.name == ENTRY and state.condition is Condition.SHORT


def answer(scene: Scene, hosts: Sequence[Host]) -> list[Sentence]:
    """Return what matters most to the owner of the apps, and then the lines below it."""
    survey, view = scene.survey, scene.survey.view
    down, short, failing = (
        _about_services(
            [one for one in survey.listed if one.condition is kind and not _is_minor(one)]
        )
        for kind in (Condition.DOWN, Condition.SHORT, Condition.FAILING)
    )
    twice = (
        Sentence(
            Tone.DOWN, (service_link(name), " also runs under Docker Compose."), as_sentence(text)
        )
        for name, text in second_writers(view)
    )
    of_apps = [
        *down,
        *twice,
        *about_losses(view, sorted_sets(view), survey.at_ms),
        *short,
        *failing,
    ]
    of_hosts = about_hosts(hosts, scene.quorum) + _about_jobs(survey) + about_git(view)
    if outage := tell_mass_outage(view):
        of_hosts.insert(0, Sentence(Tone.WARN, (as_sentence(outage),)))
    minor = _about_services([state for state in survey.listed if _is_minor(state)])
    notes = [*about_takeovers(view, survey.at_ms)][:1]
    if is_held := backups.is_held(view):
        notes.append(Sentence(Tone.WARN, (as_sentence(ON_HOLD),), as_sentence(backups.RESUME)))
    if stuck := [state.outage for state in survey.listed if state.outage and state.outage.is_total]:
        alike = [service_link(one.service) for one in stuck if one.state == stuck[0].state]
        lead = (*listed(alike), " is " if len(alike) == 1 else " are ", Stress(stuck[0].state), ".")
        ways = ways_out(view, stuck[0]) if len(stuck) == 1 else ()
        others = of_apps[1:] if len(alike) == survey.counts[Condition.DOWN] else of_apps
        return [Sentence(Tone.DOWN, lead), *about_ways(ways), *(of_hosts + others)[:2], *notes]
    found = [*of_apps[:1], *of_hosts[:1], *of_apps[1:], *of_hosts[1:]] or minor
    if not found and is_held:
        found = [Sentence(Tone.WARN, ("This restored cluster is ", Stress("on hold"), "."))]
    if not found and survey.alerts:
        clause = re.split("[:;] ", _message(survey, survey.alerts[0]))[0]
        found = [Sentence(Tone.WARN, (f"{clause.removesuffix('.')}.",))]
    if not (found := found or [*_without_alert(scene)]):
        return [*_without_trouble(survey, hosts), *notes]
    details = [Sentence(Tone.OK, (), found[0].rest)] if found[0].rest else []
    rest = _the_others(survey, is_named=found[0] in (*down, *short, *failing, *minor))
    return [evolve(found[0], rest=rest), *details, *found[1:3], *notes]


def _without_alert(scene: Scene) -> Iterator[Sentence]:
    """Yield the troubles that `status` counts although they raise no alert."""
    survey = scene.survey
    for state in survey.listed:
        if (requests := scene.usage.requests.get(state.service.id)) and requests.trouble:
            yield Sentence(Tone.WARN, (service_link(state.name), f" {requests.trouble}."))
    if any(one.is_trouble and not one.alert for one in findings(survey.view, survey.at_ms)):
        yield Sentence(Tone.WARN, ("A ", Link("standby", DATA_PAGE), " needs your attention."))
    for name, text in network_problems(survey.view):
        yield Sentence(Tone.WARN, (host_link(name), " has a network problem."), as_sentence(text))


def _without_trouble(survey: Survey, hosts: Sequence[Host]) -> list[Sentence]:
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


def _about_services(states: Sequence[ServiceState]) -> list[Sentence]:
    """Return a sentence on these services, which have one condition; nothing without any."""
    if len(states) < 2:
        return [Sentence(x.condition.tone, (service_link(x.name), *predicate(x))) for x in states]
    first, condition = states[0], states[0].condition
    lead: tuple[Part, ...] = (f"{len(states):,} services are ", Stress(condition.value))
    if condition is Condition.SHORT:
        lead += (" of replicas",)
    causes = {(one.cause, "" if one.reason in SHARED else one.detail) for one in states}
    cause = first.cause if first.reason is Reason.NODE_DOWN else first.cause.lower()
    end = "." if len(causes) > 1 else f" for one reason: {cause.replace('Lost ', 'lost ')}."
    return [Sentence(condition.tone, (*lead, end))]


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


def _the_others(survey: Survey, *, is_named: bool = True) -> str:
    """Return a sentence on the services that are fine; `is_named` if it follows one on the rest."""
    fine = sum(
        state.condition is Condition.QUIET
        or _is_minor(state)
        or (state.condition is Condition.CHANGING and state.serving > 0)
        for state in survey.listed
    )
    if not fine:
        return ""
    if fine == len(survey.listed):
        return "Every service runs."
    ill = {one.condition for one in survey.listed if not _is_minor(one)}
    if not is_named or sum(one.tone in (Tone.DOWN, Tone.WARN) for one in ill) > 1:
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
