"""The mirror's protocol holds in the world `mirror`, and each judge finds a planted mistake."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from tests.sim.mutants import mirrors
from tools.sim.mirror.judges import MirrorRule
from tools.sim.mirror.run import run

BITES = {
    mirrors.goes_on_alone_without_the_log: (11, MirrorRule.FLUSHED),
    mirrors.waits_only_for_named_standbys: (4, MirrorRule.EQUAL),
    mirrors.forgets_a_joining_standby_at_a_restart: (48, MirrorRule.FLUSHED),
    mirrors.trusts_an_old_word_after_a_restart: (9, MirrorRule.FLUSHED),
    mirrors.does_not_flush_the_own_disk: (32, MirrorRule.FLUSHED),
    mirrors.answers_from_memory: (3, MirrorRule.FLUSHED),
    mirrors.takes_over_with_any_standby: (8, MirrorRule.FLUSHED),
    mirrors.catches_up_in_place: (5, MirrorRule.EXISTED),
    mirrors.forgets_the_unanswered_writes_of_a_link: (5, MirrorRule.EXISTED),
    mirrors.uses_old_bitmaps_after_a_crash: (22, MirrorRule.EXISTED),
    mirrors.drops_the_work_for_a_deleted_snapshot: (7, MirrorRule.EXISTED),
    mirrors.hides_a_partial_write: (5, MirrorRule.EXISTED),
    mirrors.keeps_deleted_snapshots: (1, MirrorRule.EQUAL),
    mirrors.never_replaces_a_silent_link: (1, MirrorRule.SETTLES),
    mirrors.wants_every_block: (5, MirrorRule.THRIFT),
}
"""For each mistake: a seed that has shown it, which is tried first, and the rule that it breaks."""


def shows(mistake, seed, rule):
    with pytest.MonkeyPatch.context() as patch:
        mistake(patch)
        violation = run(seed).violation or ""
    return violation.startswith(rule) and run(seed).violation is None


@pytest.mark.parametrize("mistake", BITES, ids=lambda mistake: mistake.__name__)
def test_a_mistake_is_found(mistake):
    first, rule = BITES[mistake]
    assert any(shows(mistake, seed, rule) for seed in (first, *range(1, 300)))


def test_every_mistake_and_every_rule_has_its_bite():
    public = [value for name, value in vars(mirrors).items() if not name.startswith("_")]
    assert {*BITES} == {x for x in public if getattr(x, "__module__", "") == mirrors.__name__}
    assert set(MirrorRule) == {rule for _, rule in BITES.values()}


@pytest.mark.slow
def test_seeds_hold_and_meet_the_hard_cases():
    counts = Counter()
    for seed in range(1, 21):
        result = run(seed)
        assert (seed, None) == (seed, result.violation)
        counts.update(result.counts)
    hard = {"takeovers", "second losses", "withdrawals", "deaths within a disk call"}
    hard |= {"takeovers with loss", "failed disks of primaries", "measured catch-ups"}
    assert hard <= counts.keys()


@pytest.mark.slow
def test_the_command_repeats_a_seed_exactly():
    command = [sys.executable, "-m", "tools.sim", "--world", "mirror", "--seed", "5"]
    digest = run(5).digest
    assert digest != run(6).digest
    for order in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": order}
        assert digest in subprocess.check_output(command, env=environment, text=True)
