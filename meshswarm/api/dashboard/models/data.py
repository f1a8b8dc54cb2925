"""Say whether the data is safe, and what takeovers have lost."""

from collections.abc import Iterator, Sequence

from attrs import evolve

from meshswarm.api.dashboard.models import problems
from meshswarm.api.dashboard.models.problems import about_problem
from meshswarm.api.dashboard.models.words import Age, Sentence, Stress, in_words
from meshswarm.features.backup.decide.orders import never_saved
from meshswarm.reports.explain.group_words import (
    LOSS_ALERT_MS,
)
from meshswarm.reports.problems.codes import ADVICE
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.problems.volume_groups import past_takeovers
from meshswarm.reports.verdict import COSTS_DATA, Verdict, Verdicts
from meshswarm.reports.wording import Tone
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import is_lost
from meshswarm.store.view import View

DATA_PAGE = problems.DATA_PAGE

MAX_RISKS = 20


def about_takeovers(view: View, now_ms: int) -> Iterator[Sentence]:
    """Yield a sentence for the latest takeover of the last hour that lost nothing."""
    found = past_takeovers(view, (row for row in view.volume_sets.values() if row.names), now_ms)
    last = max(found, key=lambda finding: finding.since_ms, default=None)
    if last and now_ms < last.since_ms + LOSS_ALERT_MS:
        yield about_problem(view, last)


def about_data(
    view: View,
    now_ms: int,
    known: Sequence[Problem] | None = None,
    verdicts: Verdicts | None = None,
) -> list[Sentence]:
    """Return whether the data is safe, and then the reasons. `known` is the list of problems.

    Data is safe if neither its copies nor its backups have a problem, the last scheduled backup
    has all of it, the last drill has restored all of it, and its stacks survive the loss of a
    server.
    """
    used = [data for data in backups.data_in(view) if data.services]
    wanted = [data for data in used if not data.is_excluded]
    known = problems_in(view, now_ms) if known is None else known
    own = (x for x in known if x.code.check in ("standby", "backup"))
    found = sorted(own, key=lambda problem: not problem.is_loss)
    risks = [_risk(view, problem) for problem in found[:MAX_RISKS]]
    proofs = [*about_last_backup(view)]
    if lost := [data.name for data in used if data.node_id and is_lost(view, data.node_id)]:
        lead = (f"The data in {in_words(lost)} is ", Stress("out of reach"), ".")
        return [Sentence(Tone.DOWN, lead), *risks, *proofs]
    if any(problem.is_loss for problem in found):
        lead = ("Some writes may have been ", Stress("lost"), ".")
        return [Sentence(Tone.WARN, lead), *risks, *proofs]
    if any(sentence.tone is not Tone.OK for sentence in risks):
        return [Sentence(Tone.WARN, ("Your data is ", Stress("at risk"), ".")), *risks, *proofs]
    if not wanted:
        lead_text = "No volume needs a backup." if used else "No service uses a named volume."
        return [Sentence(Tone.OK, (lead_text,)), *_limits(view, used)]
    doubts = [*risks, *_doubts(view, wanted), *_unsurvived(view, wanted, verdicts or {})]
    but = (
        ", except what you exclude"
        if any(data.is_excluded or data.skipped for data in used)
        else ""
    )
    if never_saved(view):
        but = f"{but} and unnamed volumes" if but else ", except unnamed volumes"
    first = "Your data is not fully protected yet." if doubts else f"Your data is safe{but}."
    return [Sentence(Tone.OK, (first,)), *doubts, *proofs, *_limits(view, used)]


def _risk(view: View, problem: Problem) -> Sentence:
    """Return a problem of the data. On its own page, advice and old losses have a colour too."""
    said = about_problem(view, problem)
    return evolve(said, tone=Tone.WARN) if problem.is_loss or problem.severity is ADVICE else said


def about_verdict(verdict: Verdict) -> Sentence:
    """Return a stack's verdict, with its exceptions."""
    first, *exceptions = (f"{line.strip()}." for line in verdict.lines())
    return Sentence(Tone.OK, (), first, tuple(x[0].upper() + x[1:] for x in exceptions), True)


def _unsurvived(view: View, wanted: Sequence[backups.Data], known: Verdicts) -> Iterator[Sentence]:
    """Yield the verdicts that do not promise the return of this data."""
    services = (view.service_named(name) for data in wanted for name in data.services)
    stacks = sorted({service.spec.stack for service in services if service and service.spec.stack})
    if unknown := in_words(stack for stack in stacks if stack not in known):
        yield Sentence(Tone.OK, (), f"The verdict on {unknown} is not known yet.")
    for verdict in [*filter(None, map(known.get, stacks))][:MAX_RISKS]:
        if not verdict.survives or any(x.code in COSTS_DATA for x in verdict.exceptions):
            yield about_verdict(verdict)


def _doubts(view: View, wanted: Sequence[backups.Data]) -> Iterator[Sentence]:
    """Yield what lacks for calling the data safe, although nothing has failed."""
    plan = backups.plan_of(view)
    last = next((backup for backup in backups.newest_first(view) if backup.ended_at_ms), None)
    drills = (restore for restore in view.restores.values() if restore.is_drill and restore.is_over)
    tried = {name for restore in drills if not restore.failure for name in restore.names}
    if plan is None:
        text = "Only backup files on nodes are scheduled. `meshswarm backup ls` lists them."
    elif not plan.schedule:
        text = "Backups have no schedule. `meshswarm backup enable --schedule CRON` sets one."
    elif lacks := [data.name for data in wanted if not (last and backups.part_for(last, data))]:
        text = f"The last backup lacks {in_words(lacks)}."
    elif last and (torn := [part.name for part in last.parts if part.is_torn]):
        text = (
            f"{in_words(torn)} changed while the last backup read it, so its files may not match."
        )
    elif last and last.started_at_ms < plan.since_ms:
        text = "No backup has been made since the settings of backups changed."
    elif untried := [data.name for data in wanted if data.name not in tried]:
        text = f"No drill has shown yet that {in_words(untried)} can be restored."
    else:
        return
    yield Sentence(Tone.OK, (), text)


def about_last_backup(view: View) -> Iterator[Sentence]:
    """Yield the ages of the last complete backup, and of the last drill if it has passed."""
    last = next((backup for backup in backups.newest_first(view) if backup.is_whole), None)
    drills = [restore for restore in view.restores.values() if restore.is_drill]
    if last is not None:
        passed_ms = min(
            (0 if restore.failure else restore.ended_at_ms for restore in drills), default=0
        )
        drill = (", and the last drill passed ", Age(passed_ms), " ago") if passed_ms else ()
        began = Age(last.started_at_ms)
        yield Sentence(Tone.OK, ("The last complete backup began ", began, " ago", *drill, "."))


def _limits(view: View, used: Sequence[backups.Data]) -> Iterator[Sentence]:
    """Yield what the primary has chosen not to protect."""
    if names := in_words(never_saved(view)):
        yield Sentence(Tone.OK, (), f"No backup saves the unnamed volumes of {names}.")
    single = (data for data in used if data.node_id and data.name not in groups_by_volume(view))
    if names := in_words(data.name for data in single if not data.is_excluded):
        yield Sentence(
            Tone.OK,
            (),
            f"Without a standby, a lost disk costs {names} all writes since the last backup.",
        )
    left_out = (data for data in used if data.is_excluded or data.skipped)
    if names := in_words(
        data.name if data.is_excluded else f"folders of {data.name}" for data in left_out
    ):
        yield Sentence(Tone.OK, (), f"You have excluded {names} from backups.")
