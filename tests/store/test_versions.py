"""Logs and snapshots of earlier releases are read as they were meant, and upgrades are gradual."""

import json
from textwrap import dedent
from typing import Any

import pytest
from attrs import evolve, fields_dict

from meshswarm.calls import attempts
from meshswarm.calls.attempts import KnownTables
from meshswarm.errors import Conflict, Invalid, Unavailable
from meshswarm.formats.codec import stored_name
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.task import DesiredState, Reason, TaskState, TaskStatus
from meshswarm.store.commands import (
    Batch,
    ForgetTask,
    Group,
    LoseTask,
    PutStack,
    RemoveStack,
    ReportTasks,
    ScaleService,
    SetDesired,
    TaskReport,
    decode_command,
    encode_command,
)
from meshswarm.store.news import NEWS, News, known_to
from meshswarm.store.versions import Behind, behind, release_of
from meshswarm.store.view import Table, View, build_view
from tests.compose.loading import loaded
from tests.support.builders import node
from tests.support.schema import RELEASED, schema, schema_of

NOW = json.loads(json.dumps(schema()))
LATE = Behind(name="n2", version="0.6.0")
SOME_NEWS = News(
    classes=frozenset({LoseTask}),
    attributes={TaskStatus: frozenset({"exit_code"}), ScaleService: frozenset({"replicas"})},
    members={Reason: frozenset({"FENCED"})},
)


@pytest.mark.parametrize("release", RELEASED)
def test_what_a_release_stored_is_still_read_as_it_was_meant(release):
    released = schema_of(release)
    changed = {
        f"{name}.{part}": (meaning, NOW["classes"].get(name, {}).get(part))
        for name, parts in released["classes"].items()
        for part, meaning in parts.items()
        if NOW["classes"].get(name, {}).get(part) != meaning
    }
    assert changed == {}
    assert set(released["commands"]) <= set(NOW["commands"])
    assert released["tables"] == NOW["tables"][: len(released["tables"])]


def test_news_lists_all_that_was_added_since_the_release_before():
    released, news = schema_of(RELEASED[-1]), NEWS
    assert len(news.tables) == len(NOW["tables"]) - len(released["tables"])
    listed: dict[str, Any] = {stored_name(cls): "class" for cls in news.classes}
    for cls, names in [*news.attributes.items(), *news.members.items()]:
        if cls not in news.classes:
            listed |= {f"{stored_name(cls)}.{stored_name(cls, name)}": "part" for name in names}
    added = dict.fromkeys(NOW["classes"].keys() - released["classes"].keys(), "class")
    for name, parts in released["classes"].items():
        added |= {f"{name}.{part}": "part" for part in NOW["classes"][name].keys() - parts.keys()}
    assert listed == added


def test_news_names_attributes_as_the_code_does():
    """A stored name would pass the test above, and yet reach older managers."""
    for cls, names in NEWS.attributes.items():
        assert names <= fields_dict(cls).keys()


def _report(status: TaskStatus) -> ReportTasks:
    report = TaskReport(task_id=TaskId("t1"), status=status)
    return ReportTasks(node_id=NodeId("n1"), reports=(report,))


def test_an_older_manager_gets_reports_without_what_is_new():
    old = TaskStatus(state=TaskState.FAILED, message="gone")
    new = evolve(old, exit_code=3, reason=Reason.FENCED)
    assert known_to(_report(new), LATE, SOME_NEWS) == _report(old)
    group = Group(commands=(_report(new), _report(old)))
    assert known_to(group, LATE, SOME_NEWS) == Group(commands=(_report(old), _report(old)))


def test_an_older_manager_gets_decisions_without_new_commands():
    lose = LoseTask(task_id=TaskId("t1"), message="n1 is down")
    forget = ForgetTask(task_id=TaskId("t2"))
    batch = Batch(commands=(lose, forget), cause="n1 is down")
    assert known_to(batch, LATE, SOME_NEWS) == evolve(batch, commands=(forget,))
    assert known_to(evolve(batch, commands=(lose,)), LATE, SOME_NEWS) is None


def test_a_user_is_told_who_must_be_upgraded_first():
    scale = ScaleService(service_id=ServiceId("s1"), replicas=3)
    assert known_to(scale, LATE, News()) == scale
    with pytest.raises(Unavailable, match=r"n2 still runs meshswarm 0\.6\.0"):
        known_to(scale, LATE, SOME_NEWS)


def test_the_additions_of_this_release_are_kept_from_a_manager_of_the_release_before():
    old = TaskStatus(state=TaskState.RUNNING)
    assert known_to(_report(evolve(old, closed_ports=(80,))), LATE) == _report(old)
    with pytest.raises(Unavailable, match=r"n2 still runs meshswarm 0\.6\.0"):
        known_to(RemoveStack(name="shop", keeps_revisions=True), LATE)


def test_the_members_that_run_an_earlier_release_are_behind():
    def at(name: str, version: str) -> Any:
        row = node(name)
        return evolve(row, description=evolve(row.description, meshswarm_version=version))

    rows = (at("n1", "0.6.0.dev0"), at("n2", "0.5.13"), at("n3", "0.5.13"))
    view = build_view(View(), nodes=rows)
    ids = {row.name: row.id for row in rows}
    assert behind(view, ids.values()) == Behind(name="n2", version="0.5.13")
    assert behind(view, [ids["n1"], NodeId("unheard of")], (0, 6)) is None
    assert behind(view, [ids["n1"]]) == Behind(name="n1", version="0.6.0.dev0")


def test_a_client_asks_for_the_tables_of_the_release_before_if_it_is_refused(monkeypatch):
    monkeypatch.setattr(attempts, "NEWS", News(tables=frozenset({Table.JOBS})))
    tables, refusal = KnownTables(), Invalid("no such table")
    assert len(tables.asked(())["tables"]) == len(Table)
    tables.forgo_new(refusal)
    assert tables.asked(())["tables"] == [table.value for table in Table if table is not Table.JOBS]
    with pytest.raises(Invalid):
        tables.forgo_new(refusal)
    with pytest.raises(Conflict, match=r"before 0\.6: first install meshswarm 0\.6\.0"):
        tables.forgo_new(Invalid("no table 'cluster_defaults'; there are nodes"))


@pytest.mark.parametrize(
    ("version", "release"),
    [("0.1.0", (0, 1)), ("0.2.0.dev0", (0, 2)), ("1.10", (1, 10)), ("", (0, 0)), ("x", (0, 0))],
)
def test_a_release_is_the_first_two_numbers(version, release):
    assert release_of(version) == release


def test_a_new_first_member_of_an_enumeration_becomes_one_that_the_older_manager_knows():
    from_the_leader = Batch(commands=(SetDesired(task_id="t1", desired=DesiredState.FETCHED),))
    news = News(members={DesiredState: frozenset({"FETCHED"})})
    [known] = known_to(from_the_leader, LATE, news).commands
    assert known.desired is DesiredState.READY


def test_a_stack_with_lists_in_its_ipam_needs_no_new_release():
    text = """
        services: {web: {image: app}}
        networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}
    """
    command = decode_command(encode_command(PutStack(spec=loaded(dedent(text)).spec)))
    known = known_to(command, LATE)
    assert encode_command(known) == encode_command(command)
