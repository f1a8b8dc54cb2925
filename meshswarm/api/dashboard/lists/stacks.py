"""The list of stacks, and the page of one stack."""

from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlencode

import yaml
from attrs import evolve

from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.stacks.addresses import addresses_of
from meshswarm.actions.stacks.revision_changes import differences
from meshswarm.actions.stacks.spec_changes import is_confidential
from meshswarm.api.dashboard.buttons import Button, about_data, with_git_note
from meshswarm.api.dashboard.lists.git import git_sections
from meshswarm.api.dashboard.lists.page import (
    Cell,
    ListPage,
    Reading,
    Row,
    Section,
    ago,
    worst_first,
)
from meshswarm.api.dashboard.lists.routes import address_links
from meshswarm.api.dashboard.lists.volumes import volume_section
from meshswarm.api.dashboard.models.data import about_verdict
from meshswarm.api.dashboard.models.overview import predicate
from meshswarm.api.dashboard.models.problems import about_problem
from meshswarm.api.dashboard.models.services import ServiceCondition, ServiceState
from meshswarm.api.dashboard.models.words import (
    Link,
    Sentence,
    Stress,
    counted,
    in_words,
    job_link,
    next_run,
    service_link,
    stack_link,
)
from meshswarm.formats.text_codes import without_output
from meshswarm.formats.wording import plain_line
from meshswarm.model.access import AccessRole
from meshswarm.model.git import SHORT_COMMIT
from meshswarm.model.job import Job
from meshswarm.model.stack import specs_of
from meshswarm.model.stack_revision import RevisionOutcome, StackRevision
from meshswarm.reports.plain import without_defaults
from meshswarm.reports.verdict import Survival, Verdict
from meshswarm.reports.wording import Tone
from meshswarm.store.guards.variables import HIDDEN
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.backups import data_in
from meshswarm.store.lookups.stack_revisions import (
    last_succeeded,
    restored_spec,
    revisions_of,
    secrets_brought_back,
)
from meshswarm.store.view import View

_FAILED = (RevisionOutcome.FAILED, RevisionOutcome.ROLLED_BACK)


def stacks_page(reading: Reading) -> ListPage:
    """Return the page that lists all stacks."""
    view, rows = reading.view, []
    for name in sorted(stack_names(view)):
        states, stack = _states(reading, name), view.stacks.get(name)
        said = _verdict(reading, name, states)
        state = {Tone.OK: "Well", Tone.OFF: "Stopped"}.get(said.tone, said.lead)
        deployed = (str(stack.revision or ""), ago(stack.updated_at_ms)) if stack else ("", "")
        survives = _survives(reading.verdicts.get(name))
        rows.append(
            Row((stack_link(name), state, survives, str(len(states)), *deployed), said.tone)
        )
    rows = worst_first(rows)
    has = f"The cluster has {counted(len(rows), 'stack')}."
    says = Sentence(Tone.OK, ("No stack is in trouble." if rows else "Nothing is deployed.",), has)
    if ill := [str(row.cells[0]) for row in rows if row.tone in (Tone.DOWN, Tone.WARN)]:
        lead = ("There is ", Stress("trouble"), f" in {in_words(ill)}.")
        says = Sentence(rows[0].tone, lead, has)
    heads = ("Stack", "State", "Fault tolerant", "Services", "Revision", "Deployed")
    note = "" if rows else "`meshswarm up` makes a stack from a Compose file."
    return ListPage([says], [Section("Stacks", heads, rows, note)])


def _survives(verdict: Verdict | None) -> str:
    if verdict is None or verdict.outcome is Survival.UNKNOWN:
        return ""
    if not verdict.survives:
        words = {Survival.FAILS: "No", Survival.IN_PART: "In part"}
        return words.get(verdict.outcome, "Once in sync")
    return (
        f"Yes, with {counted(len(verdict.exceptions), 'exception')}"
        if verdict.exceptions
        else "Yes"
    )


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
    kept, said = revisions_of(view, name), _verdict(reading, name, states)
    serving = sum(state.serving > 0 for state in states)
    serve = "serves" if serving == 1 else "serve"
    says = [evolve(said, rest=f"{serving:,} of {counted(len(states), 'service')} {serve}.")]
    buttons: list[Button] = []
    if kept and kept[-1].outcome in _FAILED:
        why = plain_line(kept[-1].reason)
        says.append(Sentence(Tone.OK, (Stress(f"Revision {kept[-1].number} failed:"), f" {why}")))
        buttons += filter(None, [return_button(view, name)])
    says += [about_verdict(verdict)] if (verdict := reading.verdicts.get(name)) else []
    buttons += _switches(view, name, states)
    if name in view.stacks:
        buttons.append(Button(verb="stack-rm", label="Remove", fields={"stack": name}, stack=name))
    data = volume_section(view, [data for data in data_in(view) if own.intersection(data.services)])
    job_rows = [_job(reading, job) for job in jobs]
    sections = [
        Section(
            "Services", ("Service", "Run", "State", "Answers at"), [*_services(reading, states)]
        ),
        *(git_sections(reading, [name]) if name in view.git_stacks else ()),
        *revision_sections(reading),
        evolve(data, is_aside=True),
        Section("Jobs", ("Job", "Last run", "Schedule"), job_rows, is_aside=True),
    ]
    links = [
        Link("Search its logs", f"/ui/logs?{urlencode({'of': name})}"),
        Link("Its events", f"/ui/events?{urlencode({'q': name})}"),
    ]
    if name in view.stacks and reading.access.role.includes(AccessRole.DEPLOY):
        links.insert(0, Link("Change a variable", f"/ui/variables?{urlencode({'stack': name})}"))
    return ListPage(says, sections, buttons, links)


def return_button(view: View, stack: str) -> Button | None:
    """Return the button to the last good revision, unless the stack has it or is returning."""
    kept = revisions_of(view, stack)
    good = last_succeeded(kept)
    if good is None or good is kept[-1] or (kept[-1].restores and kept[-1].outcome not in _FAILED):
        return None
    return evolve(_rollback(view, good), is_advised=True)


def _switches(view: View, stack: str, states: Sequence[ServiceState]) -> Iterator[Button]:
    """Yield Start if a service is stopped, and Stop if one is not."""
    fields = {"stack": stack}
    if any(state.is_stopped for state in states):
        yield Button(verb="stack-start", label="Start", fields=fields, stack=stack)
    if on := [state.service for state in states if state.can_stop]:
        stop = Button(verb="stack-stop", label="Stop", fields=fields, stack=stack)
        yield with_git_note(view, on[0], stop)


def _job(reading: Reading, job: Job) -> Row:
    last = reading.survey.last_runs.get(job.id)
    cells = (job_link(job.spec.name), _why(last) if last else "", next_run(job))
    return Row(cells, last.condition.tone if last else Tone.OK)


def _why(state: ServiceState) -> Cell:
    if not state.cause:
        return state.detail
    return Stress(state.cause + (":" if state.detail else "")), f" {state.detail}"


def _states(reading: Reading, stack: str) -> list[ServiceState]:
    """Return the stack's services without the runs of jobs, the worst first."""
    view = reading.view
    own = (
        reading.survey.states[service.id]
        for service in view.services_of(stack)
        if not is_of_job(view, service)
    )
    return sorted(own, key=lambda state: list(ServiceCondition).index(state.condition))


def _verdict(reading: Reading, stack: str, states: Sequence[ServiceState]) -> Sentence:
    """Return the stack's worst problem; without one, a failed release or a change under way."""
    if worst := next((x for x in reading.problems if x.app == stack and x.is_trouble), None):
        return about_problem(reading.view, worst, is_answer=True)
    if any(revision.outcome in _FAILED for revision in revisions_of(reading.view, stack)[-1:]):
        return Sentence(Tone.WARN, (f"The last release of {stack} ", Stress("failed"), "."))
    if states and states[0].condition is ServiceCondition.CHANGING:
        return Sentence(Tone.MOVE, (service_link(states[0].name), *predicate(states[0])))
    if any(state.is_stopped for state in states) and not any(state.serving for state in states):
        return Sentence(Tone.OFF, (f"{stack} is stopped.",))
    return Sentence(Tone.OK, (f"{stack} is well.",))


def _services(reading: Reading, states: Sequence[ServiceState]) -> Iterator[Row]:
    addresses = addresses_of(reading.view, reading.name)
    for state in states:
        links = address_links(addresses.get(state.name, ()))
        serving = "stopped" if state.is_off else f"{state.serving} of {state.desired}"
        yield Row((service_link(state.name), serving, _why(state), links), state.condition.tone)


def revision_sections(reading: Reading) -> Iterator[Section]:
    """Yield the list of the named stack's revisions, and the details of the chosen one."""
    view, name = reading.view, reading.name
    kept = revisions_of(view, name)[::-1]
    if not kept:
        why = "This stack has no revision yet. Its next `meshswarm up` makes one."
        if name in view.git_stacks:
            why = "This stack has no revision yet. Its next good commit makes one."
        if name in view.stacks and view.stacks[name].revision:
            why = "Your key is limited to other stacks, so it cannot read these revisions."
        yield Section("Revisions", note=why)
        return
    latest, number = kept[0], reading.revision or kept[0].number
    chosen = next((revision for revision in kept if revision.number == number), None)
    rows = [
        _row(view, revision, is_latest=revision is latest, is_chosen=revision is chosen)
        for revision in kept
    ]
    yield Section("Revisions", ("Revision", "Outcome", "Made", "By", "Commit"), rows)
    if chosen is None:
        yield Section(f"Revision {number}", note="The cluster does not have this revision.")
        return
    if before := next((revision for revision in kept if revision.number < number), None):
        yield _differences(reading, before, chosen)
    if chosen is not latest:
        yield _differences(reading, latest, chosen)
    parts = {"services": chosen.spec.services, "jobs": chosen.spec.jobs}
    shown = {key: _masked(without_defaults(specs)) for key, specs in parts.items() if specs}
    yield Section(
        f"The file of revision {number}",
        note="The cluster keeps the Compose file in this resolved form. "
        "The values of variables and options are hidden.",
        text=yaml.safe_dump(shown, sort_keys=False, allow_unicode=True),
        is_folded=True,
    )


def _row(view: View, revision: StackRevision, *, is_latest: bool, is_chosen: bool) -> Row:
    """Return a revision's row. A failed revision offers its rollback only once it is opened."""
    number, note, has_failed = revision.number, revision.note, revision.outcome in _FAILED
    address = f"{stack_link(revision.spec.name).address}?revision={number}"
    restores = f"rollback to {revision.restores}" if revision.restores else ""
    reason = without_output(revision.reason)  # release 0.6 has stored the output
    why = plain_line("; ".join(filter(None, (restores, note.message, reason))))
    word = revision.outcome.value.replace("_", " ").capitalize() + (why and ":")
    cells = (
        Link(f"{number} (present)" if is_latest else str(number), address),
        (Stress(word) if has_failed else word, f" {why}"),
        ago(revision.created_at_ms),
        revision.by or ("the cluster" if revision.restores else ""),
        " by ".join(filter(None, (note.commit[:SHORT_COMMIT], plain_line(revision.origin.author)))),
    )
    tone = Tone.WARN if has_failed else Tone.OK
    if is_latest:
        return Row(cells, Tone.MOVE if revision.outcome is RevisionOutcome.DEPLOYING else tone)
    button = _rollback(view, revision) if is_chosen or not has_failed else None
    return Row(cells, tone, button, is_past=True)


def _rollback(view: View, revision: StackRevision) -> Button:
    """Return the button that rolls back. It brings secrets back only if its question says so."""
    spec, number = revision.spec, revision.number
    effect = effect_of(view, specs_of(restored_spec(view, revision)), spec.name)
    said = [f"Roll {spec.name} back to revision {number}?"]
    if revision.outcome is not RevisionOutcome.SUCCEEDED:
        said.append("That revision did not succeed.")
    if effect.removed:
        said.append(f"This removes {', '.join(effect.removed)}.")
    if secrets := secrets_brought_back(view, revision):
        said.append(f"These secrets get their old values back: {', '.join(secrets)}.")
    said.append(f"Services that differ get new tasks. {about_data(effect)}")
    return Button(
        verb="stack-rollback-secrets" if secrets else "stack-rollback",
        label=f"Roll back to {number}" + (" anyway" if revision.outcome in _FAILED else ""),
        fields={"stack": spec.name, "to": str(number)},
        stack=spec.name,
        question=" ".join(said),
    )


def _differences(reading: Reading, old: StackRevision, new: StackRevision) -> Section:
    rows = []
    for difference in differences(old, new):
        changes = [(f"{c.field} {c.verb}", c.old or "", c.new or "") for c in difference.changes]
        rows += [
            Row((difference.name, *cells))
            for cells in changes or [(f"{difference.kind} {difference.verb}", "", "")]
        ]
    note = "" if rows else "These revisions do not differ."
    if not reading.access.role.includes(AccessRole.DEPLOY):
        note = "Your role does not see whether the values of variables differ."
    way = "to" if old.number < new.number else "back to"
    title = f"Changes from revision {old.number} {way} {new.number}"
    return Section(title, ("Name", "Change", "Before", "After"), rows, note)


def _masked(value: object, *, hides: bool = False) -> object:
    """Return the value with all its keys, but without the values below a confidential key."""
    if isinstance(value, Mapping):
        return {k: _masked(v, hides=hides or is_confidential(k)) for k, v in value.items()}
    if isinstance(value, list):
        return [_masked(item, hides=hides) for item in value]
    return HIDDEN if hides else value
