"""A verdict says whether a stack survives the loss of any one server, and names the exceptions."""

import pytest
from attrs import evolve

from meshswarm.actions.simulation import question_of
from meshswarm.actions.stacks.prepare import USUAL, checked_stack
from meshswarm.answers import LEADER, Answer, ManagerStatus
from meshswarm.features.entry.decide.traefik import service_of
from meshswarm.forecast import verdicts as judging
from meshswarm.forecast.narrowing import narrowed
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.model.node import NodeRole
from meshswarm.model.resources import Resources
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Measures
from meshswarm.reports.verdict import Survival, Verdict, verdict_lines, verdict_row
from meshswarm.store.commands import PutConfig, PutService, PutStack
from meshswarm.store.topics.entry import ConfigureEntry
from tests.actions.standby.test_protection import AUTO, CACHE, DB, WEB, Shop, keyed, project
from tests.support.standby_world import A, B, C, StandbyWorld, pooled, stateful


def judged(world, commands=(), **more):
    question = evolve(question_of(world.view, []), commands=commands)
    return judging.verdicts(world.view, question, world.now_ms, **more)


def brief(world, **more):
    (verdict,) = judged(world, **more)
    return verdict.outcome.value, *(error.code.value for error in verdict.exceptions)


def with_db(*nodes, slow=()):
    world = StandbyWorld(*nodes)
    world.slow.update(task.id for task in slow)
    world.deploy(evolve(stateful("db", "data"), stack="shop"))
    return world


def test_a_protected_stack_survives_except_for_the_memory_of_redis():
    (verdict,) = judged(Shop().up(db=DB, web=WEB, redis=CACHE))
    assert [
        "shop survives the loss of any one server: back in about 17 s plus startup time, and no "
        "synced write is lost",
        f"  except: {verdict.exceptions[0]}",
    ] == [*verdict.lines()]
    assert verdict.exceptions[0].sentence.startswith("redis saves only every few minutes")
    row = verdict_row(verdict)
    assert [True, 17, 0] == [row[key] for key in ("survives", "back_s", "loss_s")]
    assert ["shop_redis"] == row["exceptions"][0]["services"]


def test_postgres_alone_loses_nothing():
    (verdict,) = judged(Shop().up(db=DB, proxy="image: proxy"))
    assert (True, 0, ()) == (verdict.survives, verdict.loss_s, verdict.exceptions)


def test_replicas_on_several_servers_keep_running():
    (verdict,) = judged(Shop().up(proxy="image: proxy, deploy: {replicas: 3}"))
    assert verdict.sentence.endswith("it keeps running, and no writes are lost")


PINNED = "image: x, deploy: {placement: {constraints: [node.hostname == %s]}}"
SPREAD = "image: x, deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}"
SYNCED = "--appendonly yes --appendfsync always"
EMPTY = f"{WEB}, x-meshswarm: {{volumes: {{on_lost_node: empty}}}}"


@pytest.mark.parametrize(
    ("top", "services", "expected"),
    [
        ("", {"web": WEB}, ("fails", "no_standby")),
        ("", {"web": EMPTY}, ("in_part", "starts_empty")),
        (AUTO, {"web": WEB, "cache": keyed(CACHE, "false")}, ("in_part", "exempt")),
        (AUTO, {"web": WEB, "db": keyed(DB, "postgres")}, ("survives",)),
        (AUTO, {"web": WEB, "x": PINNED % "c"}, ("fails", "stays_down")),
        (AUTO, {"x": PINNED % "nowhere"}, ("fails", "not_running")),
        (AUTO, {"x": SPREAD}, ("survives", "fewer_replicas")),
        (AUTO, {"web": f"{WEB}, command: []"}, ("survives",)),
        (AUTO, {"web": f"{WEB}, command: work"}, ("survives",)),
        (AUTO, {"cache": f"{CACHE}, command: redis-server {SYNCED}"}, ("survives",)),
    ],
)
def test_exceptions(top, services, expected):
    assert expected == brief(Shop().up(top, **services))


def test_a_running_service_that_is_never_restarted_is_told_so():
    (verdict,) = judged(Shop().up(web=WEB, setup="image: x, restart: 'no'"))
    assert ["the restart policy of setup allows no new task"] == [
        caveat.sentence for caveat in verdict.exceptions
    ]


def test_a_plan_and_a_first_copy_say_what_will_hold():
    shop = Shop()
    put = PutStack(spec=checked_stack(shop.view, project(AUTO, web=WEB), USUAL, print))
    assert ("once_in_sync",) == brief(shop, commands=(put,), only=["shop"])
    (verdict,) = judged(with_db(slow=(B, C)))
    assert (False, 0) == (verdict.survives, verdict.loss_s)
    assert verdict.sentence.startswith("once its standby copy is in sync, shop will survive")


def test_one_server_and_two_servers_do_not_survive():
    alone = StandbyWorld(A)
    alone.deploy(evolve(stateful("db", "data", standby=None), stack="shop"))
    assert ("fails", "one_server") == brief(alone)
    assert ("fails", "no_majority") == brief(with_db(A, B))


def test_the_only_manager_may_be_lost_unless_it_has_the_data_or_its_copy():
    workers = [pooled(name, role=NodeRole.WORKER) for name in "ab"]
    assert ("survives",) == brief(with_db(*workers, C))
    (verdict,) = judged(with_db(workers[0], C))
    assert ("c",) == verdict.fatal_nodes


def test_the_verdict_changes_with_the_cluster():
    world = with_db()
    assert ("survives",) == brief(world)
    world.kill(C)
    world.wait(20_000)
    assert ("fails", "no_majority") == brief(world)


def test_while_the_standby_is_down_the_lease_needs_each_remaining_manager():
    world = with_db()
    world.kill(B)
    world.wait(20_000)
    assert ("a", "c") == judged(world)[0].fatal_nodes


def test_a_standby_that_cannot_start_the_service_is_no_protection():
    world = with_db()
    world.check(B)
    world.check(C)
    assert ("fails", "cannot_start") == brief(world)


def answers_with(leader, cut=(), recovering=None):
    """Return the statuses of three managers, of which the two in `cut` do not reach each other."""
    nodes = A, B, C

    def status(node):
        unreached = {other.name: "no answer" for other in cut if node in cut and other != node}
        follows = leader.name not in unreached
        return ManagerStatus(
            name=node.name,
            id=node.id,
            raft_state=LEADER if node == leader else "Follower",
            leader_id=leader.id if follows else None,
            voters={voter.id: voter.name for voter in nodes},
            unreached=unreached,
            recovering=node == recovering,
            heartbeat_ms=100,
            election_timeout_ms=1_000,
            **dict.fromkeys(("term", "last_index", "commit_index", "applied_index"), 1),
        )

    return [Answer(name=node.name, address="127.0.0.1:1", status=status(node)) for node in nodes]


@pytest.mark.parametrize(
    ("answers", "fatal"),
    [
        (answers_with(A), ()),
        (answers_with(A, cut=(A, B)), ("c",)),
        (answers_with(C, cut=(A, B)), ("c",)),
        (answers_with(A, cut=(A, C)), ("b",)),
        (answers_with(A, cut=(B, C)), ("a",)),
        (answers_with(A, recovering=C), ("a", "b")),
    ],
)
def test_the_verdict_counts_the_votes_and_links_that_are_problems(answers, fatal):
    world = with_db()
    (verdict,) = judged(world, answers=answers)
    problems = problems_in(world.view, world.now_ms, Measures(answers=answers))
    is_listed = any(problem.code in (Code.MAJORITY_THIN, Code.LINK_BROKEN) for problem in problems)
    assert (fatal, not is_listed) == (verdict.fatal_nodes, verdict.survives)


@pytest.mark.parametrize("unreached", ["b", "c"])
def test_a_cut_link_has_the_same_problems_on_each_host(unreached):
    world, direct = with_db(), answers_with(B, cut=(B, C))
    relayed = [evolve(x, relayed_because="cut") if x.name == unreached else x for x in direct]
    assert problems_in(world.view, world.now_ms, Measures(answers=direct)) == problems_in(
        world.view, world.now_ms, Measures(answers=relayed)
    )


def test_a_manager_that_only_this_client_misses_is_blocked():
    world, (first, *others) = with_db(), answers_with(A)
    measures = Measures(answers=[evolve(first, relayed_because="cut"), *others])
    assert Code.MANAGER_BLOCKED in {x.code for x in problems_in(world.view, world.now_ms, measures)}


def test_the_only_manager_has_no_others_to_bring_back():
    (verdict,) = judged(with_db(A, evolve(B, role=NodeRole.WORKER)))
    assert (
        "  because: it is the only manager, so nothing takes over; "
        "use three managers, of which one may be a witness"
    ) in verdict.lines()


def test_an_app_that_is_down_needs_both_remaining_managers():
    shop = Shop().up(x=PINNED % "c")
    shop.kill(C)
    shop.wait(20_000)
    assert ("a", "b") == judged(shop)[0].fatal_nodes


def test_a_large_cluster_says_that_it_has_no_verdict(monkeypatch):
    assert ("unknown",) == brief(with_db(), is_late=lambda: True)
    monkeypatch.setattr(judging, "MOST_TASKS", 0)
    assert ("unknown",) == brief(with_db())


def test_a_forecast_has_only_the_stacks_that_can_affect_each_other():
    world, needs = StandbyWorld(), {"reservations": Resources(memory_bytes=1 << 20)}
    specs = stateful("a", "a"), stateful("b", "b", **needs), stateful("c", "c", **needs)
    world.deploy(*(evolve(spec, stack=spec.name) for spec in specs))
    for stack, kept in (("a", {"a"}), ("b", {"b", "c"})):
        view = narrowed(world.view, [stack])
        assert kept == {task.stack for task in view.tasks.values()}
        assert kept == {group.names[0] for group in view.volume_sets.values()}


def test_a_task_on_a_lost_server_does_not_count_as_working():
    shop = Shop().up(x=PINNED % "c")
    shop.kill(C)
    shop.wait(20_000)
    assert ("fails", "not_running", "no_majority") == brief(shop)


def test_a_migration_that_has_yet_to_run_is_no_reason_to_fail():
    shop, after = Shop(), "depends_on: {migrate: {condition: service_completed_successfully}}"
    loaded = project(AUTO, migrate="image: web, restart: 'no'", web=f"{WEB}, {after}")
    stack = checked_stack(shop.view, loaded, USUAL, lambda _: None)
    assert ("once_in_sync",) == brief(shop, commands=(PutStack(spec=stack),))


def test_a_database_in_an_unnamed_volume_does_not_survive():
    (verdict,) = judged(Shop().up("", db="image: postgres:17"))
    assert not verdict.survives
    assert [
        "shop does not fully survive the loss of a server",
        "  because: the unnamed volumes of db start empty on another server; "
        "a deploy with a standby copies them",
        "  otherwise: back in about 10 s plus startup time",
    ] == [*verdict.lines()]


def test_a_service_that_stays_down_is_named_and_the_stack_does_not_survive():
    (verdict,) = judged(Shop().up(db=DB, web=keyed(WEB, "false")))
    first, reason, rest = verdict.lines()
    assert "shop does not fully survive the loss of a server" == first
    assert reason.startswith("  because: `standby: false` keeps web down until the lost server")
    assert (False, True) == (verdict.survives, rest.startswith("  otherwise: back in about"))


def test_no_verdict_denies_a_loss_that_an_exception_admits():
    (verdict,) = judged(Shop().up("", web=EMPTY))
    assert (0, False) == (verdict.loss_s, "no writes" in " ".join(verdict.lines()))


def test_the_advice_fits_a_file_that_has_turned_the_standby_off():
    (verdict,) = judged(Shop().up("x-meshswarm: {standby: false}", web=WEB))
    assert verdict.exceptions[0].help.endswith("in place of any `standby: false`")


def test_equal_verdicts_share_their_lines_and_the_worst_comes_first():
    world = with_db()
    world.kill(C)
    world.wait(20_000)
    (bad,), good = (
        judged(world),
        Verdict(stack="app", outcome=Survival.SURVIVES, back_s=6, loss_s=0),
    )
    assert [
        "shop and wiki do not survive the loss of a or b",
        "  because: the other managers are no majority, so nothing takes over; "
        "keep three managers running, of which one may be a witness, and bring a lost one back",
        "app and blog survive the loss of any one server: back in about 6 s plus startup time, and "
        "no writes are lost",
    ] == [*verdict_lines([good, evolve(good, stack="blog"), bad, evolve(bad, stack="wiki")])]


def test_a_route_whose_address_may_stay_at_the_lost_server_is_an_exception():
    shop, settings = Shop(), EntrySettings(program="traefik")
    shop.do(ConfigureEntry(settings=settings))
    shop.do(PutConfig(name=ENTRY, data=b"x"))
    shop.do(PutService(spec=service_of(settings)))
    (verdict,) = judged(shop.up(web="image: x, x-meshswarm: {http: {host: a.test}}"), only=["shop"])
    assert verdict.survives
    assert [
        "  except: the address of web may stay at the lost server; use `meshswarm entry dns`, a "
        "floating address or a load balancer"
    ] == [*verdict.lines()][1:]
