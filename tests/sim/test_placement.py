"""Each judge of the world `placement` finds a planted mistake, and tells a short story of it."""

from collections.abc import Callable

import pytest

from tests.sim.mutants import placement
from tools.sim.placement.run import Play, Rule, run, shrunk
from tools.sim.placement.story import Verb, draw

SEEDS = 200
"""Each mistake must show within this number of seeds."""

Mistake = Callable[[pytest.MonkeyPatch], None]

BITES: dict[Mistake, tuple[int, Rule]] = {
    placement.moves_to_a_full_node: (207, Rule.STAYS),
    placement.claims_nothing: (10, Rule.STAYS),
    placement.hides_a_full_standby: (11, Rule.TAKES_OVER),
    placement.explains_without_memory: (5, Rule.WHY),
    placement.never_tries_again: (41, Rule.PLACES),
    placement.ignores_host_ports: (9, Rule.CAPACITY),
    placement.spreads_replicas: (13, Rule.SPLITS),
    placement.prefers_new_standbys: (5, Rule.RESTS),
    placement.overlooks_waiting_tasks: (1, Rule.SERVES),
    placement.promises_any_copy: (11, Rule.PROTECTS),
    placement.misses_running_tasks: (1, Rule.ALARMS),
    placement.advises_the_worst_first: (7, Rule.REMEDY),
    placement.blames_a_node_that_is_up: (4, Rule.REMEDY),
    placement.names_a_missing_cause: (1, Rule.FORM),
    placement.finds_no_causes: (5, Rule.FOLDS),
    placement.judges_without_other_stacks: (3, Rule.VERDICT),
    placement.judges_only_the_first_host: (3, Rule.VERDICT),
    placement.forgets_the_lease: (63, Rule.VERDICT),
}
"""For each mistake: a seed that has shown it, which is tried first, and the rule that it breaks."""


def _breaks(seed: int, rule: Rule) -> bool:
    return rule in Play(draw(seed)).until(rule).objections


def _shows(mistake: Mistake, seed: int, rule: Rule) -> bool:
    with pytest.MonkeyPatch.context() as patch:
        mistake(patch)
        is_broken = _breaks(seed, rule)
    return is_broken and not _breaks(seed, rule)


@pytest.mark.parametrize("mistake", BITES, ids=lambda kind: kind.__name__)
def test_a_mistake_is_found(mistake: Mistake) -> None:
    first, rule = BITES[mistake]
    assert any(_shows(mistake, seed, rule) for seed in (first, *range(1, SEEDS + 1)))


def test_every_mistake_and_every_rule_has_its_bite() -> None:
    made = vars(placement).values()
    assert {task for task in made if getattr(task, "__module__", "") == placement.__name__} == {
        *BITES
    }
    assert {rule for _, rule in BITES.values()} == set(Rule)


def test_a_story_shrinks_to_the_steps_that_matter(monkeypatch: pytest.MonkeyPatch) -> None:
    placement.ignores_host_ports(monkeypatch)
    story = shrunk(draw(BITES[placement.ignores_host_ports][0]), Rule.CAPACITY)
    assert {(step.verb, step.app.port, step.app.gib) for step in story.steps} == {
        (Verb.DEPLOY, 8080, 0)
    }


def test_equal_seeds_give_equal_runs() -> None:
    first, again, other = (run(seed, shrinks=False).digest for seed in (3, 3, 4))
    assert first == again != other
