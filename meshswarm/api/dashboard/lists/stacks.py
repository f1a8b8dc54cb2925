"""The list of stacks, and the page of one stack."""

from collections.abc import Iterator, Sequence
from urllib.parse import urlencode

from meshswarm.actions.stacks.addresses import addresses_of
from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.lists.git import commit_row, git_sections
from meshswarm.api.dashboard.lists.page import ListPage, Reading, Row, Section, ago, worst_first
from meshswarm.api.dashboard.lists.revisions import revision_sections
from meshswarm.api.dashboard.lists.routes import address_links
from meshswarm.api.dashboard.lists.volumes import volume_section
from meshswarm.api.dashboard.models.services import Condition, ServiceState
from meshswarm.api.dashboard.models.words import (
    Link,
    Sentence,
    Stress,
    Tone,
    counted,
    in_words,
    job_link,
    next_run,
    service_link,
    stack_link,
)
from meshswarm.reports.git import stack_state
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.backups import data_in
from meshswarm.store.view import View


def stacks_page(reading: Reading) -> ListPage:
    """Return the page that lists all stacks."""
    view, rows = reading.view, []
    for name in sorted(stack_names(view)):
        states, stack = _states(reading, name), view.stacks.get(name)
        tone, state = _verdict(reading, name, states)
        deployed = (str(stack.revision or ""), ago(stack.updated_at_ms)) if stack else ("", "")
        rows.append(Row((stack_link(name), str(len(states)), state, *deployed), tone))
    rows = worst_first(rows)
    ill = [str(row.cells[0]) for row in rows if row.tone in (Tone.DOWN, Tone.WARN)]
    has = f"The cluster has {counted(len(rows), 'stack')}."
    says = Sentence(Tone.OK, (has,))
    if ill:
        says = Sentence(
            rows[0].tone, ("There is ", Stress("trouble"), f" in {in_words(ill)}."), has
        )
    heads = ("Stack", "Services", "State", "Revision", "Deployed")
    note = "" if rows else "`meshswarm up` makes a stack from a Compose file."
    return ListPage([says], [Section("Stacks", heads, rows, note)])


def stack_names(view: View) -> set[str]:
    """Return all stacks, including those that only their services or a git source name."""
    return {*view.stacks, *view.services_by_stack, *view.git_stacks}


def stack_page(reading: Reading) -> ListPage | None:
    """Return the page of the named stack; None if there is no such stack."""
    view, name = reading.view, reading.name
    if name not in stack_names(view):
        return None
    states, jobs = _states(reading, name), jobs_of(view, name)
    own = {state.name for state in states} | {job.spec.name for job in jobs}
    tone, verdict = _verdict(reading, name, states)
    has = f"{name} has {counted(len(states), 'service')}."
    logs = Link("Search its logs", f"/ui/logs?{urlencode({'of': name})}")
    events = Link("read its events", f"/ui/events?{urlencode({'q': name})}")
    says = [
        Sentence(tone, (has,), verdict) if tone is Tone.OK else Sentence(tone, (verdict,), has),
        Sentence(Tone.OK, (logs, ", or ", events, ".")),
    ]
    sections = [
        Section(
            "Services", ("Service", "Serving", "State", "Answers at"), [*_services(reading, states)]
        ),
        Section(
            "Jobs",
            ("Job", "Schedule"),
            [Row((job_link(job.spec.name), next_run(job))) for job in jobs],
        ),
        *(git_sections(reading, [name]) if name in view.git_stacks else ()),
        volume_section(view, [one for one in data_in(view) if own.intersection(one.services)]),
        *revision_sections(reading),
    ]
    remove = Button(verb="stack-rm", label="Remove", fields={"stack": name}, stack=name)
    return ListPage(says, sections, [remove] if name in view.stacks else [])


def _states(reading: Reading, stack: str) -> list[ServiceState]:
    """Return the stack's services without the runs of jobs, the worst first."""
    view = reading.view
    own = (
        reading.survey.states[one.id] for one in view.services_of(stack) if not is_of_job(view, one)
    )
    return sorted(own, key=lambda state: list(Condition).index(state.condition))


def _verdict(reading: Reading, stack: str, states: Sequence[ServiceState]) -> tuple[Tone, str]:
    """Return the tone of the worst services, and a sentence that names them; else git's trouble."""
    if not states or (worst := states[0].condition) is Condition.QUIET:
        row = reading.view.git_stacks.get(stack)
        if row is not None and commit_row(reading, row).tone is Tone.WARN:
            return Tone.WARN, f"{stack} differs from git: {stack_state(row)}."
        return Tone.OK, "No service is in trouble."
    names = [state.name for state in states if state.condition is worst]
    word = "short of replicas" if worst is Condition.SHORT else worst.value
    return worst.tone, f"{in_words(names)} {'is' if len(names) == 1 else 'are'} {word}."


def _services(reading: Reading, states: Sequence[ServiceState]) -> Iterator[Row]:
    addresses = addresses_of(reading.view, reading.name)
    for state in states:
        links = address_links(addresses.get(state.name, ()))
        serving = f"{state.serving} of {state.desired}"
        why = ": ".join(filter(None, (state.cause, state.detail)))
        yield Row((service_link(state.name), serving, why, links), state.condition.tone)
