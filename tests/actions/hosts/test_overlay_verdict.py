"""The verdict on the overlay follows from the pings that were answered."""

from itertools import combinations

import pytest
from attrs import evolve

from meshswarm.actions.hosts.overlay_trial import OverlayResult, judge
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.network.trial import Tried
from tests.support.doctor_checks import check_overlay
from tests.support.wired import KEYED, PLAIN, ROOTLESS, WiredClient, rewired, settled, wired

ALL = ("n1", "n2", "n3")


def verdict(*wires, own=ALL, silent=(), **answers):
    """Return the verdict if all pairs but `silent` have answered, and all nodes in the overlay."""
    view = wired(*wires)
    nodes = view.sorted_nodes()
    said = {node.id: answers.get(node.name, Tried()) for node in nodes if node.is_wired}
    pairs = [(a, b) for a, b in combinations(nodes, 2) if (a.name, b.name) not in silent]
    return judge(view, nodes, own, said, {frozenset({a.id, b.id}) for a, b in pairs})


@pytest.mark.parametrize(
    ("wires", "end", "plain"),
    [
        ((KEYED, KEYED, KEYED), "and is encrypted.", []),
        ((KEYED, KEYED, PLAIN), "but is only partly encrypted.", ["n3"]),
        ((KEYED, PLAIN, PLAIN), "but is not encrypted.", ["n2 and n3"]),
    ],
)
def test_the_trial_and_doctor_name_the_hosts_whose_traffic_is_plain_text(wires, end, plain):
    found = verdict(*wires)
    found.check("it runs")
    assert f"The overlay works between n1, n2 and n3, {end}" == found.summary
    wanted = [f"the traffic of tasks to and from {names} is plain text" for names in plain]
    assert wanted == [warning.partition(":")[0] for warning in found.warnings]
    (finding,) = check_overlay(wired(*wires).sorted_nodes(), ())
    assert found.warnings == ([finding.what] if finding.level.value == "warning" else [])


def test_each_silent_pair_is_named_with_its_own_port_and_the_problems_of_its_nodes():
    broken = Tried(problems=("it cannot load its rules",))
    found = verdict(KEYED, KEYED, PLAIN, silent=[("n1", "n2"), ("n2", "n3")], n3=broken)
    with pytest.raises(MeshswarmError, match="it runs, but the overlay does not work") as raised:
        found.check("it runs")
    assert (
        "no ping is answered between n1 (192.0.2.1) and n2 (192.0.2.1) on UDP 4748 (WireGuard)",
        "no ping is answered between n2 (192.0.2.1) and n3 (192.0.2.1) on UDP 4747 (VXLAN)",
        "n3: it cannot load its rules",
    ) == raised.value.details
    assert ("", 1) == (found.summary, raised.value.exit_code)


def test_large_pings_are_missed_only_where_a_node_has_sent_them():
    found = verdict(KEYED, KEYED, KEYED, n3=Tried(in_full=()))
    with pytest.raises(MeshswarmError) as raised:
        found.check("it runs")
    ends = [f"{name} (192.0.2.1) and n3 (192.0.2.1)" for name in ("n1", "n2")]
    lost = [f"small pings are answered between {end}, but large ones are lost" for end in ends]
    assert (lost, True) == (found.failures, "lower the MTU" in raised.value.hint)


def test_a_new_host_with_a_smaller_mtu_is_warned_of_until_the_stack_is_deployed_anew(tmp_path):
    client = WiredClient(wired(KEYED))

    def run(*words):
        assert 0 == client.run(*words, "-p", "shop")
        client.view = settled(client.view)

    def warnings():
        nodes = client.view.sorted_nodes()
        answers = {node.id: Tried() for node in nodes}
        return judge(client.view, nodes, ["n2"], answers, {frozenset(answers)}).warnings

    (tmp_path / "compose.yml").write_text("services: {web: {image: x}}")
    deploy = ("deploy", str(tmp_path), "--detach", "--resolve-image", "never")
    run(*deploy)
    client.view = rewired(client.view, "n2", evolve(KEYED, mtu=1_170))
    (warning,) = warnings()
    assert "only 1170 bytes, so larger ones may be lost in shop_default:" in warning
    run("down")
    run(*deploy)
    assert ([], 1_170) == (warnings(), client.view.networks["shop_default"].mtu)


def test_a_new_host_outside_the_overlay_is_a_failure_unless_it_is_alone():
    assert [f"n2 is not in the overlay: {ROOTLESS.obstacle}"] == verdict(KEYED, ROOTLESS).failures
    assert OverlayResult(warnings=[f"n1 has no overlay: {ROOTLESS.obstacle}"]) == verdict(ROOTLESS)
    assert OverlayResult(warnings=[]) == verdict(PLAIN)


def test_an_added_host_is_not_blamed_for_the_troubles_of_the_others():
    found = verdict(KEYED, KEYED, ROOTLESS, KEYED, own=["n4"], silent=[("n1", "n2")])
    assert "The overlay works from n4 to n1 and n2, and is encrypted." == found.summary
    assert [f"n3 is not in the overlay: {ROOTLESS.obstacle}"] == found.warnings


def test_a_node_that_cannot_be_asked_is_never_said_to_work():
    found = verdict(KEYED, KEYED, n2=Unavailable("no session"))
    assert ("", ["n2 cannot be asked to try it: no session"]) == (found.summary, found.failures)


def test_a_host_can_be_added_to_a_cluster_whose_release_has_no_trial():
    unknown = NotFound("agents do not answer `overlay.try`")
    found = verdict(KEYED, KEYED, own=["n2"], silent=[("n1", "n2")], n1=unknown, n2=unknown)
    assert ("", []) == (found.summary, found.failures)
    assert "the overlay was not tried on n2" in found.warnings[1]
