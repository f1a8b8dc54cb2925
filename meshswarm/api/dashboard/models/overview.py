"""The overview: the answer in a sentence, then the services with their trouble on top."""

from collections import Counter
from collections.abc import Sequence
from urllib.parse import urlencode

from attrs import evolve, frozen

from meshswarm.actions.stacks.addresses import service_addresses
from meshswarm.api.dashboard.buttons import Button, idle_job_buttons, job_buttons
from meshswarm.api.dashboard.lists.page import Row, Section
from meshswarm.api.dashboard.lists.routes import address_links
from meshswarm.api.dashboard.models.data import (
    about_data,
    about_last_backup,
    about_takeovers,
)
from meshswarm.api.dashboard.models.hosts import (
    MAX_IN_RAIL,
    Host,
    HostList,
    about_quorum,
    about_unreached,
    host_list,
    hosts_of,
)
from meshswarm.api.dashboard.models.problems import MAX_ON_TOP, about_folds, tone_of
from meshswarm.api.dashboard.models.services import ServiceCondition, ServiceState
from meshswarm.api.dashboard.models.survey import Scene, Survey
from meshswarm.api.dashboard.models.usage import Curve, Usage, curve, percent
from meshswarm.api.dashboard.models.words import (
    Part,
    Sentence,
    Stress,
    counted,
    listed,
    service_link,
)
from meshswarm.model.entry import ENTRY
from meshswarm.model.job import Job
from meshswarm.model.task import Reason
from meshswarm.reports.event_history import Event
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.folding import folded
from meshswarm.reports.problems.git import of_git
from meshswarm.reports.wording import Tone
from meshswarm.store.view import View

MANY = 40
"""With more services, the quiet ones are only counted for each stack."""

MAX_ROWS = 100
"""The services on one page."""

MAX_BARS = 60

MANY_ERRORS = 0.05
"""The share of failed requests that is stressed."""

NO_STACK = "-"
"""Stands for the services outside all stacks. No stack can have this name."""

SHARED = (Reason.NODE_DOWN, Reason.PULL_FAILED, Reason.DISK_FULL, Reason.RUNTIME_UNAVAILABLE)
"""The reasons that many services often share."""


@frozen(kw_only=True)
class IdleJob:
    """A row of the overview's list of jobs."""

    name: str
    stack: str | None
    detail: str
    buttons: Sequence[Button]
    last: ServiceState | None = None
    """The last run, if it is kept."""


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
    counts: Sequence[tuple[ServiceCondition, int]]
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
    apps: Section = Section("Addresses")
    data: Sequence[Sentence] = ()
    """Whether the data is safe, a risk that `says` lacks, and the last backup."""

    def tells(self, state: ServiceState) -> bool:
        """Return whether the head of the page has the problem of this row."""
        told = (sentence.problem.key for sentence in self.says if sentence.problem)
        return state.problem is not None and state.problem.key in told

    @property
    def alerts(self) -> Section:
        """The problems in `says` that raise an alert, as a table."""
        firing = (sentence for sentence in self.says if sentence.problem and sentence.problem.alert)
        return Section(
            "Alerts", ("Message",), [Row((sentence.lead,), sentence.tone) for sentence in firing]
        )


def overview(scene: Scene, chosen: Filter) -> Overview:
    """Return the overview."""
    survey, hosts = scene.survey, hosts_of(scene)
    admitted = [state for state in survey.listed if chosen.admits(state)]
    counts = Counter(state.condition for state in admitted)
    rows = [state for state in admitted if chosen.show in ("", state.condition)]
    stacks: Counter[str] = Counter()
    if len(rows) > MANY and chosen == Filter(page=chosen.page):
        quiet = [state for state in rows if state.condition is ServiceCondition.QUIET]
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
        counts=[
            (condition, counts[condition])
            for condition in ServiceCondition
            if counts[condition] or condition == chosen.show
        ],
        rows=rows,
        more=more,
        stacks=sorted(stacks.items()),
        jobs=[row_of(job, survey) for job in jobs[:MANY]],
        more_jobs=max(0, len(jobs) - MANY),
        hosts=host_list(hosts),
        use=_use(scene.usage),
        memory=memory[:: 1 + (len(memory) - 1) // MAX_BARS] if len(memory) > MAX_IN_RAIL else (),
        events=survey.events,
        apps=_apps(scene, [state for state in admitted if chosen.show in ("", state.condition)]),
        data=_about_data(scene) if scene.quorum.leader else (),
    )


def _about_data(scene: Scene) -> list[Sentence]:
    view = scene.survey.view
    verdict, *reasons = about_data(view, scene.survey.at_ms, scene.problems, scene.verdicts)
    advice = [
        sentence for sentence in reasons if sentence.problem and not sentence.problem.is_trouble
    ]
    risks = [sentence for sentence in advice if sentence.tone is Tone.WARN]
    risks = [
        sentence for sentence in reasons if sentence.problem and sentence.problem.is_loss
    ] or risks
    return [verdict, *risks[:1], *about_last_backup(view)]


def _apps(scene: Scene, states: Sequence[ServiceState]) -> Section:
    """Return the table of the services that have an address: the failing first, then the busy."""
    own = {state.name: state for state in states if state.name != ENTRY}
    addresses = service_addresses(scene.survey.view, (state.service for state in own.values()))
    ranked, failing = [], {x.subject for x in scene.problems if x.code is Code.REQUESTS_FAILING}
    for name, places in addresses.items():
        requests = scene.usage.requests.get(own[name].service.id)
        per_s, share = (requests.per_s, requests.error_share) if requests else (0.0, 0.0)
        fails, errors = share >= MANY_ERRORS, f"{100 * share:.3g} %"
        figures: tuple[Part, ...] = ("none" if requests else "", "", "")
        if requests and per_s:
            rate = f"{per_s:,.{0 if per_s >= 10 else 2}f}/s"
            latency = f"{requests.p95_ms:,.0f} ms" if requests.p95_ms else ""
            figures = (rate, Stress(errors) if fails else errors, latency)
        tone = Tone.WARN if name in failing else Tone.OK
        tone = Tone.DOWN if own[name].condition is ServiceCondition.DOWN else tone
        row = Row((service_link(name), address_links(places), *figures), tone)
        ranked.append(((list(Tone).index(tone), -per_s, name), row))
    rows = [row for _, row in sorted(ranked)[:MAX_ON_TOP]]
    heads = ("Service", "Answers at", "Requests", "Errors", "95 % within")
    return Section("Addresses", heads, rows, total=len(ranked))


def flag(scene: Scene) -> tuple[Tone, str]:
    """Return the worst news in two words, for the top line and the tab of every page."""
    if scene.quorum.leader is None:
        return (Tone.DOWN, "no majority") if scene.quorum.is_lost else (Tone.WARN, "no leader")
    if down := scene.survey.counts[ServiceCondition.DOWN]:
        return Tone.DOWN, f"{down:,} down"
    if any(tone_of(fold.cause) is not Tone.MOVE for fold in scene.troubles):
        return Tone.WARN, counted(len(scene.troubles), "problem")
    if scene.unreached:
        return Tone.WARN, f"{len(scene.unreached)} unreachable"
    return (Tone.MOVE, "not ready") if scene.troubles else (Tone.OK, "")


def answer(scene: Scene, hosts: Sequence[Host]) -> list[Sentence]:
    """Return the problems that `status` names, or that all is well."""
    survey = scene.survey
    if not scene.troubles:
        calm = about_unreached(scene) or _without_trouble(survey, hosts)
        return [*calm, *about_takeovers(survey.view, survey.at_ms)]
    services = [state for state in survey.listed if not state.service.spec.mode.is_job]
    running = sum(
        state.serving > 0 or (state.condition is ServiceCondition.QUIET and not state.is_off)
        for state in services
    )
    rest = f"{running:,} of {len(services):,} services {'runs' if running == 1 else 'run'}."
    if running == len(services):
        rest = "Every service runs."
    return about_folds(survey.view, scene.troubles, rest if running else "")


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
    changing = [state for state in survey.listed if state.condition is ServiceCondition.CHANGING]
    off = sum(state.is_off for state in survey.listed)
    runs = counted(len(survey.listed) - off, "service runs", "services run")
    stopped = f", and {counted(off, 'is', 'are')} stopped" if off else ""
    rest = f"{runs} on {counted(len(hosts), 'node')}{stopped}."
    found = [Sentence(Tone.OK, ("All is well.",), rest)]
    if changing:
        names = listed([service_link(state.name) for state in changing])
        verb = " is changing." if len(changing) == 1 else " are changing."
        found.append(Sentence(Tone.MOVE, (*names, verb)))
    return found


def about_git(view: View) -> list[Sentence]:
    """Return the problems of the git sources, and of the stacks that follow them."""
    return about_folds(view, folded([*of_git(view, view.clock_ms)]))


def predicate(state: ServiceState) -> tuple[Part, ...]:
    """Return the words that follow the name of a service that is not quiet."""
    return (f" {state.verdict}.",)


def _use(usage: Usage) -> list[Curve]:
    cpus = sum(stats.cpus for stats in usage.last.values())
    memory = sum(stats.memory_bytes for stats in usage.last.values())
    if not (usage.cluster and cpus and memory):
        return []
    last = usage.cluster[-1]
    cores = [(sample.at_ms, sample.cores) for sample in usage.cluster]
    used = [(sample.at_ms, sample.memory_bytes) for sample in usage.cluster]
    return [
        curve("Processor", percent(min(1, last.cores / cpus)), cores, cpus),
        curve("Memory", percent(min(1, last.memory_bytes / memory)), used, memory),
    ]
