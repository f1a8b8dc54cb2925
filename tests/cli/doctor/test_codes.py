"""Every finding has a code, and `status` shows those that concern the cluster."""

import re
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions import doctor
from meshswarm.actions.doctor.cluster_checks import check_cluster
from meshswarm.actions.doctor.finding import HostCode, ok, warning
from meshswarm.actions.doctor.host_checks import with_changed_address
from meshswarm.actions.doctor.host_facts import HostFacts, NodeFacts, PeerFacts
from meshswarm.answers import ManagerMetrics
from meshswarm.cli.cluster.summary import summary
from meshswarm.cli.doctor.command import in_words
from meshswarm.cli.doctor.gather_host import _is_elsewhere
from meshswarm.model.network import Wire
from meshswarm.reports.problems.codes import Code
from meshswarm.store.view import View, build_view
from tests.cli.doctor.test_cluster import CLUSTER, THREE, answers_of, changed

KEY = f"{'A' * 43}="


def status_of(facts):
    return summary(build_view(View(), nodes=facts.nodes), facts.answers, 100_000)


def codes_of(facts):
    return [finding.code for finding in check_cluster(facts) if finding.code]


def described(**changes):
    first, *others = CLUSTER.nodes
    first = evolve(first, description=evolve(first.description, **changes))
    return evolve(CLUSTER, nodes=(first, *others))


def answering(**changes):
    first, *others = CLUSTER.answers
    return evolve(CLUSTER, answers=(changed(first, **changes), *others))


def wired(*keys):
    nodes = []
    for number, (node, key) in enumerate(zip(CLUSTER.nodes, keys, strict=True), start=1):
        wire = Wire(address=f"10.0.0.{number}", pool="10.208.0.0/12", public_key=key)
        described = evolve(node.description, wire=evolve(wire, lacks_wireguard=not key))
        nodes.append(evolve(node, number=number, description=described))
    return evolve(CLUSTER, nodes=tuple(nodes))


def test_each_check_of_a_host_has_a_code_of_its_own():
    source = "".join(file.read_text() for file in Path(doctor.__file__).parent.glob("*.py"))
    checks = {"context", *re.findall(r'(?:warning|error)\(\s*"(\w+)",', source)}
    assert {code.value for code in HostCode} == {warning(check, "").code for check in checks}
    assert not {code.value for code in HostCode} & {code.label for code in Code}


@pytest.mark.parametrize(
    ("facts", "code", "words"),
    [
        (answering(version="1.1"), "mixed_releases", "1.1 on n1"),
        (answering(git_programs={"git": False}), "git_missing", "n1 cannot follow git"),
        (
            answering(metrics=ManagerMetrics(fsync_p50_ms=700, free_bytes=9 << 30)),
            "disk_slow",
            "700 ms",
        ),
        (described(engine_version="19.03.1"), "engine_old", "n1 needs a newer engine"),
        (wired(KEY, KEY, ""), "plain_traffic", "to and from n3 is plain text"),
    ],
)
def test_status_shows_what_doctor_finds_in_the_cluster(facts, code, words):
    assert [code] == codes_of(facts)
    verdict, problem, *_ = status_of(facts)
    assert ("something is wrong: 1 problem", True) == (verdict, words in problem)


def test_status_names_plain_traffic_on_a_private_network():
    verdict, *_, note = status_of(wired("", "", ""))
    assert "all is well" == verdict
    assert "note: the traffic of tasks to and from n1, n2 and n3 is plain text" == note


def test_a_client_of_another_release_is_no_problem_of_the_cluster():
    facts = evolve(CLUSTER, client_version="0.9")
    assert (["client_release_differs"], "all is well") == (codes_of(facts), status_of(facts)[0])


def test_a_changed_address_is_named_only_if_the_manager_is_not_reached():
    own = PeerFacts(name="n3", address="n3:4747", resolved=("192.0.2.3",), is_own=True)
    host = HostFacts(
        node=NodeFacts(name="n3", settings_file=Path("node.toml"), listen="n3:4747"),
        peers={"n3": evolve(own, is_elsewhere=_is_elsewhere("192.0.2.3"))},
        own_address="192.0.2.203",
    )
    well = list(check_cluster(CLUSTER))
    assert well == list(with_changed_address(well, host))
    lost = list(check_cluster(evolve(CLUSTER, answers=answers_of(*THREE, silent={"n3": False}))))
    first, *_ = with_changed_address(lost, host)
    assert first.what.endswith("the host no longer has 192.0.2.3, but 192.0.2.203")
    assert first.hint.startswith("put the new address into `listen`")
    assert not _is_elsewhere("127.0.0.1")

    answers = [answer for answer in answers_of(*THREE, silent={"n3": False}) if answer.name == "n3"]
    alone = [ok("addresses", "n3"), *check_cluster(evolve(CLUSTER, answers=answers, nodes=()))]
    lines = list(in_words(list(with_changed_address(alone, host)), None, show_all=False))
    assert "its address has changed" in lines[0]
    assert [] == [line for line in lines if "cluster recover" in line or "addresses" in line]
