"""The commands speak of a mirrored group without lags and bounds."""

from meshswarm.model.standby import PoolFacts
from meshswarm.reports.problems.listing import problems_in
from tests.cli.volumes.standby_cluster import DB


def said(cluster, line):
    cluster.run(line)
    return " ".join(f"{cluster.out} {cluster.err}".split())


def test_a_takeover_without_loss_is_history_and_no_problem(mirrored, monkeypatch):
    monkeypatch.setattr("meshswarm.cli.services.why.now_ms", lambda: mirrored.view.clock_ms)
    mirrored.down = {"n1"}
    mirrored.settle()
    assert "n2 has taken t_data over from n1, without loss" in said(mirrored, "why t_db")
    assert "n3 in sync; taken over from n1 without loss" in said(mirrored, "volume ls -o wide")
    assert "the last one lost nothing" in said(mirrored, "volume takeover t_data --back -y")
    problems = problems_in(mirrored.view, mirrored.view.clock_ms)
    assert [] == [problem for problem in problems if problem.code.check == "standby"]


def test_a_copy_that_is_not_in_sync_takes_over_only_by_hand(mirrored):
    mirrored.lagging = {"n2"}
    mirrored.settle(2)
    mirrored.down = {"n1"}
    mirrored.settle()
    assert "n1" == mirrored.primary
    assert "of writes; if n1 returns, it retains them" in said(mirrored, "volume takeover t_data")
    assert 0 == mirrored.run("volume takeover t_data -y"), mirrored.err
    assert "n2" == mirrored.primary


def test_a_plan_says_what_a_far_standby_costs(cluster):
    cluster.let_mirror()
    assert 0 == cluster.deploy("plan", db=DB), cluster.err
    assert "round trip" not in cluster.err
    cluster.round_trip_ms = 12.3
    cluster.deploy("plan", db=DB)
    cost = "each commit to t_data waits 12 ms for one round trip from n1 to its standby on n2"
    assert cost in cluster.err


def test_a_move_names_what_its_target_lacks_for_the_mirror(mirrored):
    mirrored.describe("n3", volume_pool=PoolFacts(mirror_obstacle="the kernel lacks XFS"))
    why = "n3 cannot mirror, since the kernel lacks XFS"
    assert why in said(mirrored, "volume move t_data --to n3")
    assert mirrored.group.moves_to is None
