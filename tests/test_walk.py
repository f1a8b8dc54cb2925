"""Test the walker's pure parts: its seeds, its shrinker, and that its judges object."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from attrs import evolve

from tools.walk import oracle, promises, verdicts
from tools.walk.sides import Container
from tools.walk.steps import Step
from tools.walk.walker import Finding, drawn, shrunk

PROJECT = drawn(1, 1)[0]
FACTS = dict.fromkeys(("token", "version", "variable", "file", "secret"), "1") | {"rows": "1,"}
DB = Container(role="db", id="1", host="a", address="", facts=FACTS)


def outcome(code=0, after=(), events=()):
    done = subprocess.CompletedProcess((), code, "", "")
    return oracle.Outcome(done=done, before=[DB], after=after, events=events, tokens={})


def test_a_seed_always_gives_the_same_life():
    assert drawn(7, 30) == drawn(7, 30) != drawn(8, 30)


def test_a_failure_shrinks_to_the_steps_that_matter():
    needed = [Step("up"), Step("build"), Step("run")]

    def attempt(steps):
        fails = needed == [step for step in steps if step in needed]
        return [Finding(fault="output: old", steps=steps, script=(), output="")] * fails

    steps = [step for other in needed for step in (*[Step("ps")] * 6, other)]
    assert needed == shrunk(attempt(steps)[0], attempt).steps


@pytest.mark.parametrize(
    ("line", "seen", "rows", "kind"),
    [
        ("ps", outcome(after=[DB]), "1,2,", "data"),
        ("stop", outcome(after=[DB]), "1,", "untrue success"),
        ("restart", outcome(after=[DB]), "1,", "untrue success"),
        ("up -d", outcome(code=6), "1,", "refusal"),
    ],
)
def test_a_broken_promise_is_a_fault(line, seen, rows, kind):
    faults = promises.unkept(Step(line), PROJECT, seen, rows)
    assert [kind] == [fault.partition(":")[0] for fault in faults]


@pytest.mark.parametrize(
    ("out", "warnings", "faults"),
    [("began 1\nbegan 2", "", 0), ("began 2", "no log of web.1@a", 0), ("began 2", "", 1)],
)
def test_only_a_line_that_is_silently_missing_is_a_fault(out, warnings, faults):
    logs = subprocess.CompletedProcess((), 0, out, warnings)
    assert faults == len(list(promises.unlogged(["1", "2"], logs)))


def test_another_order_than_that_of_compose_is_a_fault():
    events = [("die", "web"), ("kill", "db")]
    sides = (outcome(events=events[::-1]), outcome(events=events))
    (fault,) = oracle.disagreements(Step("stop"), PROJECT, *sides)
    assert "web ends before db" in fault


@pytest.mark.parametrize(
    ("line", "ours", "theirs", "faults"),
    [("logs --since 1h", "old", "", 0), ("logs --since 1h", "", "old", 1), ("logs", "old", "", 1)],
)
def test_only_since_may_add_the_log_of_a_removed_service(line, ours, theirs, faults):
    printed = (subprocess.CompletedProcess((), 0, text, "") for text in (ours, theirs))
    sides = (evolve(outcome(), done=done, tokens={"admin": "old"}) for done in printed)
    assert faults == len(list(oracle.disagreements(Step(line), PROJECT, *sides)))


def test_the_manual_has_each_difference_that_the_walker_excuses():
    source = "".join(path.read_text() for path in Path(oracle.__file__).parent.glob("*.py"))
    assert {True} == set(map(oracle.intended, re.findall(r'intended\("(.+?)"\)', source)))


def printed(document=None):
    return subprocess.CompletedProcess((), 0, json.dumps(document), "")


def verdict(text, *problems):
    said = subprocess.CompletedProcess((), 0, text, "")
    return verdicts.Verdict(document=printed({"problems": problems}), text=said)


DOWN = {
    "code": "service_down",
    "subject": "db",
    "severity": "error",
    "sentence": "db is down",
    "cause": None,
    "remedies": [{"command": "meshswarm why db"}, {"command": "meshswarm rollback db"}],
}


@pytest.mark.parametrize(
    ("seen", "words"),
    [
        (verdict("all is well"), "^$"),
        (verdict("something is wrong: 1 problem", DOWN), "^$"),
        (verdict("all is well", DOWN), "the text says"),
        (verdict("something is wrong: 1 problem"), "the text says"),
        (verdict("", DOWN | {"sentence": "db is d…"}), "not whole"),
        (verdict("", DOWN | {"cause": "node_down/a"}), "not listed"),
        (verdict("", DOWN | {"cause": "service_down/db"}), "circle"),
        (verdict("", DOWN, DOWN), "twice"),
    ],
)
def test_the_list_of_problems_must_be_well_formed_and_agree_with_the_text(seen, words):
    assert re.search(words, "".join(verdicts.inconsistent(seen)))


def test_all_is_not_well_without_an_answer_or_without_a_copy():
    name = f"{PROJECT.name}_{PROJECT.names['db']}"
    why = printed({"services": [{"service": name, "desired": 1}]})
    volumes = printed([{"name": "data", "takeover": None, "standbys": []}])
    assert [] == list(verdicts.unwell(PROJECT, [DB], why, printed([])))
    assert [f"no container of {name} answers", "no copy of data is in sync"] == list(
        verdicts.unwell(PROJECT, [], why, volumes)
    )


def test_only_first_remedies_are_tried():
    assert [("why", "db")] == verdict("", DOWN).remedies


def test_a_stack_without_a_copy_must_not_be_said_to_survive():
    volumes = printed([{"name": "a_data", "takeover": None, "standbys": None}])
    stack = {"survives": True, "back_s": 17, "sentence": "a survives", "exceptions": []}
    assert 1 == len([*verdicts.misjudged(stack, "a", volumes)])
    assert [] == [*verdicts.misjudged(stack | {"survives": False}, "a", volumes)]
