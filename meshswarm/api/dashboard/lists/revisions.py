"""Show a stack's revisions: their list, their differences, and the resolved file of one."""

from collections.abc import Iterator, Mapping

import yaml

from meshswarm.actions.stacks.revision_changes import differences
from meshswarm.actions.stacks.spec_changes import is_confidential
from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.lists.page import Reading, Row, Section, ago
from meshswarm.api.dashboard.models.words import Link, Tone, stack_link
from meshswarm.formats.plain_text import plain_line
from meshswarm.model.access import AccessRole
from meshswarm.model.git import SHORT_COMMIT
from meshswarm.model.stack_revision import RevisionOutcome, StackRevision
from meshswarm.reports.plain import without_defaults
from meshswarm.store.guards.variables import HIDDEN
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.stack_revisions import revisions_of, secrets_brought_back
from meshswarm.store.view import View

_TONES = {RevisionOutcome.DEPLOYING: Tone.MOVE, RevisionOutcome.FAILED: Tone.WARN}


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
    latest, heads = kept[0], ("Revision", "Made", "By", "Commit", "Outcome", "Message")
    yield Section("Revisions", heads, [_row(view, one, is_latest=one is latest) for one in kept])
    number = reading.revision or latest.number
    chosen = next((one for one in kept if one.number == number), None)
    if chosen is None:
        yield Section(f"Revision {number}", note="The cluster does not have this revision.")
        return
    if before := next((one for one in kept if one.number < number), None):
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
    )


def _row(view: View, revision: StackRevision, *, is_latest: bool) -> Row:
    number, note = revision.number, revision.note
    address = f"{stack_link(revision.spec.name).address}?revision={number}"
    restores = f"rollback to {revision.restores}" if revision.restores else ""
    cells = (
        Link(f"{number} (present)" if is_latest else str(number), address),
        ago(revision.created_at_ms),
        revision.by or ("the cluster" if revision.restores else ""),
        " by ".join(filter(None, (note.commit[:SHORT_COMMIT], plain_line(revision.origin.author)))),
        revision.outcome.value.replace("_", " "),
        plain_line("; ".join(filter(None, (restores, note.message, revision.reason)))),
    )
    if is_latest:
        return Row(cells, _TONES.get(revision.outcome, Tone.OK))
    return Row(cells, button=_rollback(view, revision))


def _rollback(view: View, revision: StackRevision) -> Button:
    """Return the button that rolls back. It brings secrets back only if its question says so."""
    spec, number = revision.spec, revision.number
    present = {one.spec.name for one in view.services_of(spec.name) if not is_of_job(view, one)}
    present |= {job.spec.name for job in jobs_of(view, spec.name)}
    gone = sorted(present - {one.name for one in spec.services} - {one.name for one in spec.jobs})
    said = [f"Roll {spec.name} back to revision {number}?"]
    if revision.outcome is not RevisionOutcome.SUCCEEDED:
        said.append("That revision did not succeed.")
    if gone:
        said.append(f"This removes {', '.join(gone)}.")
    if secrets := secrets_brought_back(view, revision):
        said.append(f"These secrets get their old values back: {', '.join(secrets)}.")
    said.append("Services that differ get new tasks. The data in volumes does not go back.")
    return Button(
        verb="stack-rollback-secrets" if secrets else "stack-rollback",
        label=f"Roll back to {number}",
        fields={"stack": spec.name, "to": str(number)},
        stack=spec.name,
        question=" ".join(said),
    )


def _differences(reading: Reading, old: StackRevision, new: StackRevision) -> Section:
    rows = []
    for one in differences(old, new):
        changes = [(f"{c.field} {c.verb}", c.old or "", c.new or "") for c in one.changes]
        rows += [
            Row((one.name, *cells)) for cells in changes or [(f"{one.kind} {one.verb}", "", "")]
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
