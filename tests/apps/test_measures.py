"""The pure parts of `tools/run.py apps`: what counts as lost, as an outage and as an added line."""

import math
from unittest.mock import ANY

import pytest
import yaml
from attrs import evolve

from meshswarm.reports.explain.group_words import writes_in_words
from meshswarm.reports.verdict import Survival, verdict_row
from meshswarm.reports.verdict import Verdict as StackVerdict
from tools.apps import claims, images
from tools.apps.catalog import ADDED_FILE, APPS, VENDOR_FILE, lines_added
from tools.apps.ledger import Item, Kind, Ledger, Verdict, Visit, outage_s
from tools.apps.measures import OWN_START, Measure, Promise, Report, Writes, breaches, table
from tools.rig.servers import mirror

POST, OTHER_POST = Item(Kind.TEXT, "visit-1"), Item(Kind.TEXT, "visit-2")
UPLOAD, OTHER_UPLOAD = Item(Kind.FILE, "visit-1"), Item(Kind.FILE, "visit-2")


def ledger_of(*items):
    """Return a ledger whose items were confirmed at the seconds 1, 2, 3 and so on."""
    ledger = Ledger()
    ledger.confirmed |= {item: at_s for at_s, item in enumerate(items, start=1)}
    return ledger


def intact(*items):
    return {item: item.content for item in items}


def verdict(lost=(), given_up=(), without_file=()):
    return Verdict(
        lost=dict(lost), given_up=frozenset(given_up), without_file=frozenset(without_file)
    )


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (intact(POST, UPLOAD), verdict()),
        (intact(POST, UPLOAD, OTHER_POST), verdict()),
        (intact(UPLOAD), verdict({POST: 1})),
        (intact(POST), verdict({UPLOAD: 2})),
        (intact(UPLOAD) | {POST: OTHER_POST.content}, verdict({POST: 1})),
        (intact(POST) | {UPLOAD: None}, verdict({UPLOAD: 2}, without_file=[UPLOAD])),
        (intact(POST) | {UPLOAD: UPLOAD.content[:-1]}, verdict({UPLOAD: 2}, without_file=[UPLOAD])),
        (intact(POST, UPLOAD) | {OTHER_UPLOAD: b""}, verdict(without_file=[OTHER_UPLOAD])),
    ],
)
def test_the_ledger_notices_each_loss_once(found, expected):
    ledger = ledger_of(POST, UPLOAD)
    assert [expected, verdict()] == [ledger.judge(found), ledger.judge(found)]


def test_a_restore_excuses_only_the_writes_of_its_period():
    judged = ledger_of(POST, UPLOAD, OTHER_POST).judge({}, undone=(1.5, 2.5))
    assert verdict({POST: 1, OTHER_POST: 3}, given_up=[UPLOAD]) == judged


@pytest.mark.parametrize(
    ("visits", "expected_s"),
    [
        ([(0, 1, ""), (1, 2, "")], 1),
        ([(0, 1, ""), (1, 2, "502"), (9, 10, "502"), (10, 11, "")], 10),
        ([(0, 1, "502"), (1, 2, ""), (7, 8, "502"), (8, 9, "")], 9),
        ([(0, 1, ""), (1, 61, "TimeoutError"), (5, 6, ""), (6, 7, "")], 5),
        ([(0, 1, ""), (1, 13, ""), (2, 13, ""), (13, 14, "")], 12),
        ([(0, 1, ""), (1, 2, "502")], None),
    ],
    ids=["never away", "away", "away twice", "a request hangs", "requests wait", "down"],
)
def test_an_outage_lasts_until_writes_succeed_for_good(visits, expected_s):
    made = [Visit(name="", began_s=a, ended_s=b, failure=failure) for a, b, failure in visits]
    assert expected_s == outage_s(made)


@pytest.mark.parametrize(
    ("added", "expected"),
    [
        ("", 0),
        ("x-meshswarm: {standby: auto}\n", 1),
        ("services:\n  # why\n  db:\n\n    x-meshswarm:\n      volumes: {standby: true}\n", 2),
        ("services:\n  db:\n    volumes:\n      - a:/a\n      - b:/b\n", 2),
        ("services:\n  db:\n    image: other\n    command: |\n      one\n      two\n", 4),
    ],
)
def test_only_the_lines_that_the_vendors_file_lacks_count(added, expected):
    assert expected == lines_added("services:\n  db: {image: db, volumes: [data:/data]}", added)


@pytest.mark.parametrize("app", APPS, ids=lambda app: app.name)
def test_a_user_adds_only_the_route_and_no_line_for_the_data(app):
    added = yaml.safe_load(app.text_of(ADDED_FILE))
    assert ["services"] == list(added)
    (service,) = added["services"].values()
    assert {"x-meshswarm": {"http": ANY}} == service


@pytest.mark.parametrize("app", APPS, ids=lambda app: app.name)
def test_the_mirror_has_each_image_that_an_app_runs(app):
    assert "x-meshswarm" not in app.text_of(VENDOR_FILE)
    assert "image" not in app.text_of(ADDED_FILE)
    versions = {app.version, app.next_version, app.bad_version}
    own = {"python:3.15"} if app.is_built else versions
    assert own <= app.images() <= {*images.PLANS, mirror.POSTGRES}


def test_a_version_of_the_shop_has_the_same_file_and_no_later_migration(tmp_path):
    [shop] = (app for app in APPS if app.is_built)
    order = [shop.version, shop.next_version, shop.bad_version]
    for count in (1, 3, 2):
        shop.write(tmp_path, order[count - 1])
        assert order[:count] == sorted(file.stem for file in tmp_path.rglob("0*.py"))
        assert shop.text_of(VENDOR_FILE) == (tmp_path / VENDOR_FILE).read_text()


@pytest.mark.parametrize(
    ("lost_ms", "expected_s"), [(1_500, 1.5), (13_000, 13), (125_000, 125), (None, math.inf)]
)
def test_a_reported_loss_is_read_from_the_clusters_words(lost_ms, expected_s):
    said = f"b has taken shop_data over from a, with a loss of {writes_in_words(lost_ms)}"
    assert expected_s == claims.loss_s(["the copy is behind", said])


def test_a_later_move_without_loss_hides_no_loss():
    lossy = "b has taken shop_data over from a, with a loss of at most 13 s of writes"
    moved = "c has taken shop_data over from b (a task kept failing there), without loss"
    assert [None, 0, 13] == [claims.loss_s(lines) for lines in ([], [moved], [lossy, moved])]


@pytest.mark.parametrize(
    ("outcome", "stack", "expected"),
    [
        (Survival.SURVIVES, "shop", Promise(outage_s=15, loss_s=2)),
        (Survival.ONCE_IN_SYNC, "shop", Promise(outage_s=None)),
        (Survival.SURVIVES, "other", Promise(outage_s=None)),
    ],
)
def test_only_the_stacks_own_verdict_that_it_survives_is_a_promise(outcome, stack, expected):
    row = verdict_row(StackVerdict(stack=stack, outcome=outcome, back_s=15, loss_s=2))
    assert expected == claims.verdict({"verdicts": [row]}, "shop")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"back_s": None}, ["did not return by itself"]),
        ({"back_s": None, "is_judged": False}, []),
        (
            {"back_s": 40.5},
            ["worked again after 40.5 s; the verdict says 15 s, and its own start takes 5.0 s"],
        ),
        ({"promised": Promise(outage_s=None, loss_s=2)}, ["had no verdict that it survives"]),
        ({"writes": None}, ["could not be read"]),
        ({"writes": Writes(confirmed=9, unsynced=1, without_file=1)}, []),
        (
            {"writes": Writes(confirmed=9, lost=1, lost_s=0.1)},
            ["lost synced writes: 1, within 0.1 s"],
        ),
    ],
)
def test_a_cut_breaks_the_promise_in_each_of_these_ways(changes, expected):
    cut = Measure(
        step="cut a",
        app="wp",
        back_s=40,
        writes=Writes(confirmed=9),
        promised=Promise(outage_s=15, loss_s=2),
        is_judged=True,
    )
    measures = [Measure(step=OWN_START, app="wp", back_s=5), evolve(cut, **changes)]
    assert [f"cut a: wp {text}" for text in expected] == breaches(measures)


def test_a_planned_step_may_take_time_but_no_request():
    step = Measure(step="restart", app="wp", back_s=40, writes=Writes(confirmed=9), is_planned=True)
    assert [] == breaches([step])
    assert ["restart: wp failed requests: 2"] == breaches([evolve(step, failed={"502": 2})])
    unsynced = evolve(step, writes=Writes(confirmed=9, unsynced=1, without_file=2))
    said = ["lost unsynced writes: 1", "lists uploads without their file: 2"]
    assert [f"restart: wp {text}" for text in said] == breaches([unsynced])


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"waited": 2}, ["kept requests waiting for a new replica: 2"]),
        ({"back_s": 7}, ["paused for 7.0 s"]),
        ({"back_s": 7, "waited": 2, "must_not_pause": False}, []),
    ],
)
def test_a_release_of_replicas_must_not_pause(changes, expected):
    step = Measure(step="release", app="shop", back_s=1, writes=Writes(confirmed=9))
    step = evolve(step, **{"is_planned": True, "must_not_pause": True} | changes)
    assert [f"release: shop {text}" for text in expected] == breaches([step])


def test_an_upload_whose_row_has_survived_was_not_synced():
    found = ledger_of(POST, UPLOAD, OTHER_UPLOAD).judge({UPLOAD: None})
    assert {POST, OTHER_UPLOAD} == found.lost_rows.keys()


def test_the_table_has_a_line_for_each_app_and_step():
    cut = Measure(
        step="cut a",
        app="wp",
        back_s=21.4,
        hit=("db",),
        failed={"502": 30, "TimeoutError": 1},
        writes=Writes(confirmed=50, lost=3, lost_s=1.25, without_file=1),
        promised=Promise(outage_s=16),
        reported=Report(loss_s=13, problems=("wp_db works again",)),
        memory_bytes={"b": 200 << 20},
    )
    measures = [
        Measure(step="deploy", app="wp", back_s=5, lines_added=5, reported=Report(exit_code=0)),
        cut,
        Measure(step="cut a", app="git", back_s=None, notes=("given up",)),
    ]
    lines = [" ".join(line.split()) for line in table(measures).splitlines()]
    assert lines[1:] == [
        "deploy wp 5 - 5.0 s - - - - - - - exit 0, 0 problems",
        "cut a wp - db 21 s 50 3 (1.2 s) 0 1 - 31 out 16 s loss 13 s, 1 problem b 200 [1]",
        "git - - DOWN - - - - - - - - [2]",
        "",
        "[1] failed: 30 x 502, 1 x TimeoutError",
        "[2] given up",
    ]


def test_a_report_has_the_errors_and_warnings_of_its_app():
    subjects = {"shop_db": "error", "shop_web": "note", "shopping_db": "error", "a": "warning"}
    problems = [
        {"code": "no_leader", "subject": x, "severity": y, "sentence": f"{x} fails"}
        for x, y in subjects.items()
    ]
    report = claims.report([], {"problems": problems}, "shop", None)
    assert (("shop_db fails",), False) == (report.problems, report.may_have_more)
    assert claims.report([], {"problems": None}, "shop", None).may_have_more
