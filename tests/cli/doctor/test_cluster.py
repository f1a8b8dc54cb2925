"""What `meshswarm doctor` makes of the facts about a cluster."""

from collections.abc import Mapping

from attrs import evolve

from meshswarm.actions.doctor.cluster_checks import check_cluster
from meshswarm.actions.doctor.gather_cluster import ClockReading, ClusterFacts, HostReading
from meshswarm.answers import LOCKED, Answer, ManagerMetrics, PeerProgress
from meshswarm.errors import KeyRefused, Unavailable
from meshswarm.formats.text_codes import GONE
from meshswarm.ids import Index, NodeId
from meshswarm.model.node import Node, NodeDescription, NodeState
from meshswarm.model.service import RuntimeKind
from tests.cli.troubles import troubles
from tests.support.doctor_checks import check_clocks
from tests.support.fake_cluster import cluster_of, managers


def answers_of(*names: str, silent: Mapping[str, bool] | None = None) -> tuple[Answer, ...]:
    """Answers of managers that vote. `silent` says of silent ones whether the leader hears them."""
    silent = silent or {}
    voters = {NodeId(f"id{name}"): name for name in names}
    peers = tuple(
        PeerProgress(
            name=name,
            match=Index(12),
            next=Index(13),
            lag=0,
            state="Replicate",
            active=silent.get(name, True),
        )
        for name in names[1:]
    )
    found = []
    for answer in managers(*names, leader=names[0]):
        assert answer.status is not None
        status = evolve(answer.status, voters=voters, version="1.0", clock_ms=100_000)
        status = evolve(status, peers=peers if answer.name == names[0] else ())
        status = evolve(status, metrics=ManagerMetrics(fsync_p50_ms=1.0, free_bytes=9 << 30))
        found.append(evolve(answer, status=status, asked_ms=100_000.0, answered_ms=100_002.0))
    return tuple(
        evolve(each, status=None, error=Unavailable("nobody answers"))
        if each.name in silent
        else each
        for each in found
    )


def nodes_of(*names: str) -> tuple[Node, ...]:
    view = cluster_of(*names)
    return tuple(
        evolve(
            node,
            state=NodeState.READY,
            address=f"{node.name}:4747",
            description=NodeDescription(
                hostname=node.name,
                runtimes=(RuntimeKind.DOCKER,),
                engine_version="27.1.1",
                meshswarm_version="1.0",
            ),
        )
        for node in view.sorted_nodes()
    )


THREE = ("n1", "n2", "n3")
CLUSTER = ClusterFacts(answers=answers_of(*THREE), client_version="1.0", nodes=nodes_of(*THREE))


def changed(answer: Answer, **changes: object) -> Answer:
    assert answer.status is not None
    return evolve(answer, status=evolve(answer.status, **changes))


def test_a_healthy_cluster_has_no_finding() -> None:
    findings = list(check_cluster(CLUSTER))
    assert [] == troubles(findings)
    assert "n1 leads; 1 of 3 managers may fail" in {each.what for each in findings}


def test_a_lost_manager_is_named_with_how_many_more_may_fail() -> None:
    facts = evolve(CLUSTER, answers=answers_of(*THREE, silent={"n3": False}))
    assert troubles(check_cluster(facts)) == [
        (
            "error",
            "quorum",
            "manager n3 does not answer at n3:4747: nobody answers",
            "systemctl enable --now meshswarm",
        ),
        (
            "warning",
            "quorum",
            "2 of 3 managers take part in decisions: no further one may fail; "
            "the majority lacks n3",
            "meshswarm cluster status",
        ),
    ]


def test_a_manager_that_only_this_machine_does_not_reach_is_no_loss() -> None:
    facts = evolve(CLUSTER, answers=answers_of(*THREE, silent={"n3": True}))
    assert troubles(check_cluster(facts)) == [
        (
            "warning",
            "ports",
            "manager n3 does not answer at n3:4747: nobody answers; the other managers reach it",
            "ufw allow 4747/tcp",
        )
    ]


def test_without_a_leader_every_missing_manager_is_named() -> None:
    silent = {"n1": False, "n2": False}
    facts = evolve(CLUSTER, nodes=None, answers=answers_of(*THREE, silent=silent))
    found = troubles(check_cluster(facts))
    assert [each[1] for each in found] == ["quorum"] * 3
    assert found[0][2].endswith("n1 leads, but n1 does not answer")


def test_an_even_number_of_managers_is_no_help() -> None:
    facts = evolve(CLUSTER, answers=answers_of("n1", "n2", "n3", "n4"))
    assert troubles(check_cluster(facts)) == [
        (
            "warning",
            "managers",
            "4 managers survive no more failures than 3 would",
            "meshswarm help hosts",
        )
    ]


def test_a_port_that_is_closed_between_two_managers() -> None:
    first, *others = CLUSTER.answers
    answers = (changed(first, unreached={"n2": "nobody answers"}), *others)
    assert troubles(check_cluster(evolve(CLUSTER, answers=answers))) == [
        (
            "error",
            "ports",
            "n1 does not reach n2 at n2:4747: nobody answers",
            "ufw allow from n1 to any port 4747 proto tcp",
        )
    ]


def test_a_clock_that_is_off_by_more_than_a_second() -> None:
    def reading(ahead_ms: float, within_ms: float = 1.0) -> ClockReading:
        return ClockReading(ahead_ms=ahead_ms, within_ms=within_ms)

    same = {"n1": reading(5_000.0), "n2": reading(5_400.0), "n3": reading(5_900.0)}
    assert [] == troubles(check_clocks(same)), "the reference is what most clocks show"
    assert [] == troubles(check_clocks({**same, "n4": reading(9_000.0, within_ms=4_000.0)}))
    assert troubles(check_clocks({**same, "n4": reading(-2_600.0), "n5": reading(7_000.0)})) == [
        (
            "warning",
            "clock",
            "the clock of n4 is 8 s behind most clocks",
            "timedatectl set-ntp true",
        ),
        (
            "warning",
            "clock",
            "the clock of n5 is 1.6 s ahead of most clocks",
            "timedatectl set-ntp true",
        ),
    ]


def test_a_log_that_is_ahead_of_the_clocks_is_named() -> None:
    view = evolve(CLUSTER.view, clock_ms=CLUSTER.now_ms + 3 * 3_600_000)
    [(_, check, what, _)] = troubles(check_cluster(evolve(CLUSTER, view=view)))
    assert "clock" == check
    assert "the cluster's time is 3 h ahead of most clocks, so jobs and backups run early" == what


def test_a_single_manager_is_compared_with_this_machine() -> None:
    ahead_ms = 40 * 86_400_000
    clocks = {"this machine": ClockReading(ahead_ms=0, within_ms=0)}
    clocks["n1"] = ClockReading(ahead_ms=ahead_ms, within_ms=1)
    of_host, of_cluster = check_clocks(clocks, ahead_ms)
    assert "the clock of n1 is 40 d ahead of the clock of this machine" == of_host.what
    assert of_cluster.what.startswith("the cluster's time is 40 d ahead of the clock of this mach")
    assert of_cluster.hint.startswith("correct the clock first, then wait 10 minutes")


def test_the_clocks_of_workers_count_too() -> None:
    late = HostReading(clock=ClockReading.of(40_000, 100_000.0, 100_004.0), free_bytes=9 << 30)
    assert late.clock == ClockReading(ahead_ms=-60_002.0, within_ms=2.0)
    found = troubles(check_cluster(evolve(CLUSTER, hosts={"w1": late})))
    assert [each[2] for each in found] == ["the clock of w1 is 60 s behind most clocks"]


def test_mixed_releases_are_listed() -> None:
    first, *others = CLUSTER.answers
    facts = evolve(CLUSTER, answers=(changed(first, version="1.1"), *others), client_version="1.1")
    assert troubles(check_cluster(facts)) == [
        (
            "warning",
            "versions",
            "nodes have different releases: 1.0 on n2, n3; 1.1 on n1",
            "meshswarm help upgrade",
        )
    ]


def test_a_loopback_address_is_wrong_as_soon_as_there_are_several_hosts() -> None:
    answers = tuple(evolve(each, address="127.0.0.1:4747") for each in CLUSTER.answers)
    nodes = tuple(evolve(node, address="127.0.0.1:4747") for node in nodes_of(*THREE))
    found = troubles(check_cluster(evolve(CLUSTER, answers=answers, nodes=nodes)))
    assert [each[1] for each in found] == ["addresses"] * 3
    same_host = tuple(evolve(n, description=evolve(n.description, hostname="a")) for n in nodes)
    assert [] == troubles(check_cluster(evolve(CLUSTER, answers=answers, nodes=same_host)))


def test_a_node_from_before_a_restore_is_to_be_removed() -> None:
    old = evolve(nodes_of(*THREE)[0], name="old-n1", state=NodeState.DOWN, message=GONE)
    found = troubles(check_cluster(evolve(CLUSTER, nodes=(*CLUSTER.nodes, old))))
    assert [hint for *_, hint in found] == ["meshswarm node rm old-n1"]


def test_nodes_without_an_engine_or_with_a_full_disk() -> None:
    first, second, third = nodes_of(*THREE)
    nodes = (
        evolve(
            first,
            description=evolve(
                first.description, runtimes=(RuntimeKind.PROCESS,), engine_version=""
            ),
        ),
        evolve(second, state=NodeState.DOWN, message="nothing was heard from it for 9 s"),
        evolve(third, description=evolve(third.description, engine_version="19.03.1")),
    )
    both = HostReading(runtimes=("docker", "process"))
    hosts = {"w1": HostReading(free_bytes=5 << 20), "n1": both, "n3": both}
    facts = evolve(CLUSTER, nodes=nodes, hosts=hosts)
    assert [each[1:3] for each in troubles(check_cluster(facts))] == [
        (
            "engine",
            "n3 needs a newer engine: the container engine 19.03.1 is older than 20.10, "
            "the oldest that is supported",
        ),
        (
            "nodes",
            "node n2 is down, and no further manager may fail; nothing was heard from it for 9 s",
        ),
        ("engine", "the container engine of n1 does not answer"),
        ("disk", "only 5.0 MiB are free on w1"),
    ]


def test_a_key_that_no_manager_knows_is_one_finding() -> None:
    refused = KeyRefused("refused: our key is not in its list")
    answers = tuple(evolve(each, status=None, error=refused) for each in CLUSTER.answers)
    (finding,) = check_cluster(evolve(CLUSTER, answers=answers, nodes=None))
    assert finding.check == "key"
    assert finding.what.startswith("no manager knows the key of this client; n1 (n1:4747)")


def test_a_locked_manager_needs_its_key_and_no_free_space() -> None:
    first, second, third = answers_of("n1", "n2", "n3")
    assert third.status is not None
    locked = evolve(third.status, raft_state=LOCKED, metrics=ManagerMetrics())
    answers = (first, second, evolve(third, status=locked))
    found = [each for each in check_cluster(evolve(CLUSTER, answers=answers)) if "n3" in each.what]
    assert [("managers", "meshswarm cluster unlock")] == [(each.check, each.hint) for each in found]
