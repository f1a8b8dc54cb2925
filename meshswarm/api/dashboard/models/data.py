"""Say whether the data is safe, and what takeovers have lost."""

from collections.abc import Iterator, Sequence

from attrs import evolve

from meshswarm.api.dashboard.models import problems
from meshswarm.api.dashboard.models.problems import about_problem
from meshswarm.api.dashboard.models.words import Age, Sentence, Stress, in_words
from meshswarm.features.backup.decide.orders import never_saved
from meshswarm.reports.explain.standby_losses import (
    LOSS_ALERT_MS,
)
from meshswarm.reports.problems.codes import ADVICE, Code
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.problems.standby import findings
from meshswarm.reports.verdict import COSTS_DATA, Verdict, Verdicts
from meshswarm.reports.wording import Tone
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import groups_by_volume
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.view import View

DATA_PAGE = problems.DATA_PAGE

MAX_RISKS = 20


def about_takeovers(view: View, now_ms: int) -> Iterator[Sentence]:
    """Yield a sentence for the latest takeover of the last hour that lost nothing."""
    found = (one for one in findings(view, now_ms) if one.code is Code.TAKEN_OVER)
    last = max(found, key=lambda one: one.since_ms, default=None)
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
    used = [one for one in backups.data_in(view) if one.services]
    wanted = [one for one in used if not one.is_excluded]
    known = problems_in(view, now_ms) if known is None else known
    own = (x for x in known if x.code.check in ("standby", "backup"))
    found = sorted((x for x in own if x.code is not Code.TAKEN_OVER), key=lambda x: not x.is_loss)
    risks = [_risk(view, one) for one in found[:MAX_RISKS]]
    proofs = [*about_last_backup(view)]
    if lost := [one.name for one in used if one.node_id and is_lost(view, one.node_id)]:
        lead = (f"The data in {in_words(lost)} is ", Stress("out of reach"), ".")
        return [Sentence(Tone.DOWN, lead), *risks, *proofs]
    if any(one.is_loss for one in found):
        lead = ("Some writes may have been ", Stress("lost"), ".")
        return [Sentence(Tone.WARN, lead), *risks, *proofs]
    if any(one.tone is not Tone.OK for one in risks):
        return [Sentence(Tone.WARN, ("Your data is ", Stress("at risk"), ".")), *risks, *proofs]
    if not wanted:
        lead_text = "No volume needs a backup." if used else "No service uses a named volume."
        return [Sentence(Tone.OK, (lead_text,)), *_limits(view, used)]
    doubts = [*risks, *_doubts(view, wanted), *_unsurvived(view, wanted, verdicts or {})]
    but = ", except what you exclude" if any(one.is_excluded or one.skipped for one in used) else ""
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
    services = (view.service_named(name) for one in wanted for name in one.services)
    stacks = sorted({one.spec.stack for one in services if one and one.spec.stack})
    if unknown := in_words(one for one in stacks if one not in known):
        yield Sentence(Tone.OK, (), f"The verdict on {unknown} is not known yet.")
    for one in [*filter(None, map(known.get, stacks))][:MAX_RISKS]:
        if not one.survives or any(x.code in COSTS_DATA for x in one.exceptions):
            yield about_verdict(one)


def _doubts(view: View, wanted: Sequence[backups.Data]) -> Iterator[Sentence]:
    """Yield what lacks for calling the data safe, although nothing has failed."""
    plan = backups.plan_of(view)
    last = next((one for one in backups.newest_first(view) if one.ended_at_ms), None)
    drills = (one for one in view.restores.values() if one.is_drill and one.is_over)
    tried = {name for one in drills if not one.failure for name in one.names}
    if plan is None:
        text = "Only backup files on nodes are scheduled. `meshswarm backup ls` lists them."
    elif not plan.schedule:
        text = "Backups have no schedule. `meshswarm backup enable --schedule CRON` sets one."
    elif lacks := [one.name for one in wanted if not (last and backups.part_for(last, one))]:
        text = f"The last backup lacks {in_words(lacks)}."
    elif last and (torn := [one.name for one in last.parts if one.is_torn]):
        text = (
            f"{in_words(torn)} changed while the last backup read it, so its files may not match."
        )
    elif last and last.started_at_ms < plan.since_ms:
        text = "No backup has been made since the settings of backups changed."
    elif untried := [one.name for one in wanted if one.name not in tried]:
        text = f"No drill has shown yet that {in_words(untried)} can be restored."
    else:
        return
    yield Sentence(Tone.OK, (), text)


def about_last_backup(view: View) -> Iterator[Sentence]:
    """Yield the ages of the last complete backup, and of the last drill if it has passed."""
    last = next((one for one in backups.newest_first(view) if one.is_whole), None)
    drills = [one for one in view.restores.values() if one.is_drill]
    if last is not None:
        passed_ms = min((0 if one.failure else one.ended_at_ms for one in drills), default=0)
        drill = (", and the last drill passed ", Age(passed_ms), " ago") if passed_ms else ()
        began = Age(last.started_at_ms)
        yield Sentence(Tone.OK, ("The last complete backup began ", began, " ago", *drill, "."))


def _limits(view: View, used: Sequence[backups.Data]) -> Iterator[Sentence]:
    """Yield what the primary has chosen not to protect."""
    if names := in_words(never_saved(view)):
        yield Sentence(Tone.OK, (), f"No backup saves the unnamed volumes of {names}.")
    single = (one for one in used if one.node_id and one.name not in groups_by_volume(view))
    if names := in_words(one.name for one in single if not one.is_excluded):
        yield Sentence(
            Tone.OK,
            (),
            f"Without a standby, a lost disk costs {names} all writes since the last backup.",
        )
    left_out = (one for one in used if one.is_excluded or one.skipped)
    if names := in_words(
        one.name if one.is_excluded else f"folders of {one.name}" for one in left_out
    ):
        yield Sentence(Tone.OK, (), f"You have excluded {names} from backups.")
