"""`claims_in` reuses its last result, yet depends on the view alone, in any order of views."""

from functools import cache
from itertools import chain
from random import Random

import pytest

from meshswarm.control.scheduling import occupancy
from meshswarm.control.scheduling.claims import Claims, claims_in
from meshswarm.store.lookups.replacements import Vacancies
from meshswarm.store.view import View
from tests.support.seeds import sampled
from tools.sim.placement.cluster import Cluster
from tools.sim.placement.run import Play
from tools.sim.placement.story import draw

SEEDS = pytest.mark.parametrize("seed", sampled(range(1, 21), in_ci=4))


def afresh(view):
    return Claims(view, Vacancies().following(View(), view)[0], {})


def contents(claims):
    return claims.vacancies, claims.nodes, {x: claims.on(x) for x in claims.view.nodes}


@cache
def history(seed):
    """Return the view after each entry of a story's log, with the contents of its claims."""
    views, commit = [], Cluster.commit

    def noting(cluster, command):
        outcome = commit(cluster, command)
        views.append(cluster.view)
        return outcome

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Cluster, "commit", noting)
        Play(draw(seed)).until()
    return [(view, contents(afresh(view))) for view in views]


def agree(views):
    for view, expected in views:
        assert expected == contents(claims_in(view)), f"at index {view.index}"


def test_the_stories_have_claims_of_both_kinds():
    by_node = (found for seed in range(1, 5) for _, (_, _, found) in history(seed))
    purposes = {claim.purpose for found in by_node for claim in chain(*found.values())}
    assert {"to start there", "for its move"} == purposes


@SEEDS
def test_views_in_the_order_of_the_log(seed):
    agree(history(seed))


@SEEDS
def test_older_views(seed):
    views = history(seed)
    agree(reversed(views))
    agree(Random(seed).sample(views, len(views)))


@SEEDS
def test_views_of_two_clusters_in_turn(seed):
    agree(chain(*zip(history(seed), history(seed + 1), strict=False)))


@SEEDS
def test_views_that_a_pass_changes_in_place(seed, monkeypatch):
    is_right = []

    def compared(view):
        found = claims_in(view)
        is_right.append(contents(afresh(view)) == contents(found))
        return found

    monkeypatch.setattr(occupancy, "claims_in", compared)
    Play(draw(seed)).until()
    assert {True} == set(is_right)
