"""A persistent map behaves as a dict does, and no change reaches an earlier map."""

import copy
import os
import pickle
import random
import subprocess
import sys
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.store.persistent_map import Map


def agrees(expected, actual):
    assert len(expected) == len(actual) == len(actual.values()) == len(actual.items())
    assert expected == dict(actual.items()) == {key: actual[key] for key in actual}
    assert list(actual.items()) == list(zip(actual.keys(), actual.values(), strict=True))
    assert all(key in actual and actual.get(key) == value for key, value in expected.items())
    assert Map(expected) == actual
    assert hash(Map(expected)) == hash(actual)


@pytest.mark.parametrize("key_of", [str, int, lambda n: (n % 7, str(n))])
def test_every_earlier_map_stays_as_it_was_while_a_map_grows_and_shrinks(key_of):
    rng = random.Random(1)
    model, rows, history = {}, Map(), []
    for goal in (1, 60, 1500, 20, 300, 0, 5):
        while len(model) != goal:
            draft = rows.mutate() if rng.random() < 0.3 else None
            for _ in range(1 if draft is None else rng.randint(1, 30)):
                if len(model) < goal:
                    key = key_of(rng.randrange(3000))
                    model[key] = value = rng.random()
                    if draft is None:
                        rows = rows.set(key, value)
                    else:
                        draft[key] = value
                elif len(model) > goal:
                    key, value = model.popitem()
                    if draft is None:
                        rows = rows.delete(key)
                    else:
                        assert value == draft.pop(key)
            rows = rows if draft is None else draft.finish()
            history.append((dict(model), rows))
    for expected, actual in history[::7]:
        agrees(expected, actual)


def test_a_missing_key_is_reported_as_by_a_dict():
    rows = Map(a=1)
    assert (None, 2, False) == (rows.get("b"), rows.get("b", 2), "b" in rows)
    draft = rows.mutate()
    for attempt in (rows.__getitem__, rows.delete, draft.__delitem__, draft.pop):
        with pytest.raises(KeyError, match="b"):
            attempt("b")
    agrees({"a": 1}, draft.finish())


def test_maps_are_created_and_updated_from_mappings_pairs_and_names():
    for rows in ({"a": 1}, [("a", 1)], Map(a=1)):
        agrees({"a": 1, "rows": 2}, Map(rows, rows=2))
        agrees({"a": 1, "b": 3, "c": 4}, Map(a=0, c=4).update(rows, b=3))
    assert "Map({'a': 1})" == repr(Map(a=1))
    with pytest.raises(TypeError):
        Map()["a"] = 1


def test_a_draft_changes_neither_its_base_nor_the_map_that_it_has_finished():
    base = Map(a=1)
    with base.mutate() as draft:
        draft.set("a", 2)
        first = draft.finish()
        draft["a"] = 3
    assert [1, 2, 3] == [rows["a"] for rows in (base, first, draft.finish())]
    agrees({}, Map())


def test_equality_depends_on_the_rows_and_not_on_their_history():
    grown = Map((n, n) for n in range(100))
    shrunk = Map((n, n) for n in range(200))
    for n in range(100, 200):
        shrunk = shrunk.delete(n)
    assert grown == shrunk == copy.deepcopy(grown)
    assert grown != shrunk.set(1, 2)
    assert grown != grown.set(1, 2)
    assert grown != grown.delete(1)


def test_a_pickled_map_finds_its_keys_in_a_process_with_other_hashes():
    program = "import pickle, sys; m = pickle.load(sys.stdin.buffer); print(sum(m[k] for k in m))"
    done = subprocess.run(
        [sys.executable, "-c", program],
        input=pickle.dumps(Map((str(n), n) for n in range(100))),
        env={**os.environ, "PYTHONHASHSEED": "random"},
        capture_output=True,
        check=True,
    )
    assert b"4950\n" == done.stdout


KEYS = st.integers(0, 400)
VALUES = st.sampled_from([None, 0, [], [], "a"])
"""Two of these values are equal, but not the same object."""


def differing(one, other):
    shared = one.keys() & other.keys()
    return sorted((one.keys() ^ other.keys()) | {x for x in shared if one[x] is not other[x]})


@given(
    size=st.sampled_from([0, 5, 48, 49, 300]),
    changes=st.lists(st.tuples(st.lists(KEYS, max_size=60), VALUES, st.booleans()), max_size=6),
)
def test_differing_yields_each_key_once_in_which_two_dicts_differ(size, changes):
    model = dict.fromkeys(range(size))
    history = [({}, Map()), (model, Map(model))]
    for keys, value, removes in changes:
        model, draft = model.copy(), history[-1][1].mutate()
        for rows, key in product((model, draft), keys):
            if removes:
                rows.pop(key, None)
            else:
                rows[key] = value
        history.append((model, draft.finish()))
    history.append((model, Map(model)))
    for (first, own), (other, its) in product(history, repeat=2):
        assert differing(first, other) == sorted(own.differing(its))
