"""Test the walker's pure parts: its seeds, its shrinker, and that its judges object."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from attrs import evolve

from tools.walk import oracle, promises, sights, verdicts
from tools.walk.differences import Difference, table
from tools.walk.project import FOLDERS, Mount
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


NOT_DRAWN = {
    "Nodes",
    "Paths of the host",
    "Single files",
    "`volumes_from`",
    "`post_start`",
    "Timeouts",
}
"""The rows of the manual's table for which no judge needs an exception."""


def test_the_exceptions_of_the_walker_are_the_rows_of_the_manual():
    assert {row.value for row in Difference} == table().keys() - NOT_DRAWN
    assert NOT_DRAWN <= table().keys()


def test_a_judge_uses_each_exception():
    source = "".join(path.read_text() for path in Path(oracle.__file__).parent.glob("*.py"))
    assert {row.name for row in Difference} == set(re.findall(r"\bDifference\.([A-Z_]+)", source))


def test_each_row_of_the_manual_says_why_it_does_no_harm():
    assert [] == [topic for topic, cells in table().items() if len(cells) != 2 or not all(cells)]


def test_the_seeds_draw_each_kind_of_mount_and_the_steps_that_change_them():
    projects, lives = zip(*(drawn(seed, 10) for seed in range(100)), strict=True)
    mounts = [(x, mount) for x in projects for mount in x.mounts if mount.role in x.needs]
    kinds = {
        (mount.is_folder, bool(mount.source), mount.is_read_only, mount.role in project.replicas)
        for project, mount in mounts
    }
    assert 10 == len(kinds)  # an unnamed volume is never read-only
    assert {*FOLDERS} <= {mount.source for _, mount in mounts}
    words = {word for life in lives for step in life for word in step.words}
    assert {"page", "no-page", "overwrite", "-V", "crash", "bad-migration", "unplug"} <= words


WEB = ("web", 1)
SIGHT = {
    "owner:/mnt/a": "70:70:755",
    "owner:/mnt/a/page1": "70:70:600",
    "text:/mnt/a/page1": "p",
    "free:/mnt/a": "1000",
    "variable:DB": "db",
    "host": "one",
}


def aspects(changes, *, mounts=(), unsent=()):
    seen = {key: value for key, value in (SIGHT | changes).items() if value is not None}
    project = evolve(PROJECT, mounts=mounts)
    found = sights.mismatches({WEB: seen}, {WEB: SIGHT})
    faults = sights.summarized(x for x in found if not sights.is_excused(x, project, unsent))
    return [fault.partition(":")[0] for fault in faults]


@pytest.mark.parametrize(
    ("changes", "found"),
    [
        ({"host": "two", "free:/mnt/a": "900"}, []),
        ({"text:/mnt/a/page1": "old"}, ["files"]),
        ({"text:/mnt/a/page1": None, "owner:/mnt/a/page1": None}, ["files"]),
        ({"owner:/mnt/a/lost+found": "0:0:700"}, ["files"]),
        ({"owner:/mnt/a": "0:0:755"}, ["owners"]),
        ({"free:/mnt/a": "100"}, ["free space"]),
        ({"free:/mnt/a": None}, ["free space"]),
        ({"variable:MORE": "1"}, ["variables"]),
    ],
)
def test_a_container_must_see_what_it_sees_with_compose(changes, found):
    assert found == aspects(changes)


def test_an_edit_may_be_missing_only_until_the_next_up():
    assert [] == aspects({"text:/mnt/a/page1": "old"}, unsent={"page1"})
    assert ["files"] == aspects({"text:/mnt/a/page1": "old"}, unsent={"page2"})


@pytest.mark.parametrize(
    ("mount", "owner", "found"),
    [
        (Mount("web", "site", "/mnt/a", is_read_only=True), "0:0:444", []),
        (Mount("web", "site", "/mnt/a", is_read_only=True), "0:0:600", ["owners"]),
        (Mount("web", "site", "/mnt/a"), "0:0:444", ["owners"]),
        (Mount("web", "media", "/mnt/a", is_read_only=True), "0:0:444", ["owners"]),
    ],
)
def test_only_a_readable_file_of_a_read_only_folder_may_belong_to_root(mount, owner, found):
    assert found == aspects({"owner:/mnt/a/page1": owner}, mounts=(mount,))


def test_a_host_name_must_outlast_a_stop_if_it_does_with_compose():
    names, renamed = sights.HostNames(), {WEB: {"host": "two"}}
    assert [{}, {}] == [names.changes({WEB: SIGHT}), names.changes({})]
    changes = names.changes(renamed)
    assert 1 == len([*sights.misnamed(renamed, changes, {WEB: False})])
    assert [] == [*sights.misnamed(renamed, changes, {WEB: True})]


def test_two_replicas_must_not_share_a_host_name():
    assert 1 == len([*sights.misnamed({WEB: SIGHT, ("web", 2): SIGHT}, {}, {})])


@pytest.mark.parametrize(
    ("codes", "wanted", "faults"),
    [([0], 1, 0), ([], 1, 0), ([1, 0], 1, 0), ([0, 0], 1, 1), ([1, 1], 1, 1), ([0], 0, 1)],
)
def test_a_one_shot_service_runs_no_more_often_than_with_compose(codes, wanted, faults):
    assert faults == len([*sights.miscounted(codes, wanted)])


@pytest.mark.parametrize(
    ("actions", "faults"), [("die start die start", 0), ("die die start start", 1)]
)
def test_replicas_must_not_all_stop_in_a_release(actions, faults):
    released = outcome(after=[DB, DB], events=[(action, "db") for action in actions.split()])
    assert faults == len([*promises.paused(evolve(released, before=[DB, DB]))])


@pytest.mark.parametrize(
    ("codes", "hosts"),
    [(["cannot_start"], ["a"]), (["copy_behind"], []), (["not_running", "cannot_start"], [])],
)
def test_only_a_lasting_reason_of_a_running_stack_must_come_true(codes, hosts):
    stack = {"fatal_nodes": ["a"], "exceptions": [{"code": code} for code in codes]}
    assert hosts == verdicts.doomed_by(stack, verdicts.LASTING)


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
        (verdict("", DOWN | {"sentence": f"{'long-name' * 12} is down"}), "^$"),
        (verdict("", DOWN | {"sentence": "db is down" * 12}), "not whole"),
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
