"""The commands speak of a mirrored group without lags and bounds."""

from meshswarm.model.volume_group import PoolFacts
from meshswarm.reports.problems.listing import problems_in
from tests.cli.volumes.standby_cluster import DB


def said(cluster, line):
    cluster.run(line)
    return " ".join(f"{cluster.out} {cluster.err}".split())


def test_a_takeover_without_loss_is_history_and_no_problem(guarded, monkeypatch):
    monkeypatch.setattr("meshswarm.cli.services.why.now_ms", lambda: guarded.view.clock_ms)
    guarded.down = {"n1"}
    guarded.settle()
    assert "n2 has taken t_data over from n1, without loss" in said(guarded, "why t_db")
    assert "n3 in sync; taken over from n1 without loss" in said(guarded, "volume ls -o wide")
    assert "the last one lost nothing" in said(guarded, "volume takeover t_data --back -y")
    problems = problems_in(guarded.view, guarded.view.clock_ms)
    assert [] == [problem for problem in problems if problem.code.check == "standby"]


def test_a_copy_that_is_not_in_sync_takes_over_only_by_hand(guarded):
    guarded.lagging = {"n2"}
    guarded.settle(2)
    guarded.down = {"n1"}
    guarded.settle()
    assert "n1" == guarded.primary
    assert "of writes; if n1 returns, it retains them" in said(guarded, "volume takeover t_data")
    assert 0 == guarded.run("volume takeover t_data -y"), guarded.err
    assert "n2" == guarded.primary


def test_a_plan_says_what_a_far_standby_costs(cluster):
    assert 0 == cluster.deploy("plan", db=DB), cluster.err
    assert "round trip" not in cluster.err
    cluster.round_trip_ms = 12.3
    cluster.deploy("plan", db=DB)
    cost = "each commit to t_data waits 12 ms for one round trip from n1 to its standby on n2"
    assert cost in cluster.err


def test_a_move_names_what_its_target_lacks_for_the_mirror(guarded):
    guarded.describe("n3", volume_pool=PoolFacts(mirror_obstacle="the kernel lacks XFS"))
    why = "n3 cannot mirror: the kernel lacks XFS"
    assert why in said(guarded, "volume move t_data --to n3")
    assert guarded.group.moves_to is None
