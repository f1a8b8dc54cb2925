"""Nodes refuse plain traffic between public addresses. These addresses are only values here."""

import pytest
from attrs import evolve

from meshswarm.actions.hosts.overlay_trial import judge
from meshswarm.agent.network.echoes import about_silence
from meshswarm.features.entry.agent.document import document_of, file_name
from meshswarm.model.entry import ENTRY
from meshswarm.network import devices, rules
from meshswarm.network.ingress import ingresses_of
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.nodes import of_nodes
from tests.support.outlooks import KEY, node, outlook, task
from tests.support.routed import host, source
from tests.support.wired import KEYED, PLAIN, wired

PUBLIC = "44.0.0.2"
LACKING = evolve(PLAIN, lacks_wireguard=True)


@pytest.mark.parametrize(
    ("one", "other", "address", "is_refused"),
    [
        (LACKING, KEYED, PUBLIC, True),
        (KEYED, LACKING, PUBLIC, True),
        (LACKING, PLAIN, PUBLIC, True),
        (KEYED, KEYED, PUBLIC, False),
        (PLAIN, KEYED, PUBLIC, False),  # by its setting, or with release 0.6
        (LACKING, LACKING, "10.0.0.2", False),
        (LACKING, LACKING, "100.64.0.2", False),  # Tailscale
        (evolve(LACKING, address=PUBLIC), LACKING, PUBLIC, False),  # one host
        (evolve(LACKING, address=PUBLIC), PLAIN, "", False),  # a witness
    ],
)
def test_both_ends_agree_on_the_refusal(one, other, address, is_refused):
    other = evolve(other, address=address)
    assert is_refused == one.refuses(other) == other.refuses(one)


def with_public_peer(*tasks, lacks, is_wired=True):
    peer = node(2, address=PUBLIC, is_wired=is_wired)
    peer = evolve(peer, wire=evolve(peer.wire, lacks_wireguard=lacks))
    return outlook(*tasks, nodes=[node(1, key=KEY), peer], silent=["n2"])


@pytest.mark.parametrize("lacks", [True, False])
def test_the_overlay_neither_sends_nor_takes_refused_packets(lacks):
    seen = with_public_peer(task(1, 1), task(2, 2), lacks=lacks)
    ways = [{way for _, way in device.entries} for device in devices.vxlans_of(seen)]
    assert [not lacks] * 2 == [PUBLIC in some for some in ways]
    plain = rules.host_rules(seen, []).partition("set plain")[2].partition("}")[0]
    assert (not lacks) == (PUBLIC in plain) == bool(list(about_silence(seen)))


@pytest.mark.parametrize("lacks", [True, False])
def test_no_request_goes_to_a_refused_node_outside_the_overlay(lacks):
    web = source("web", host("a"), "services.s.loadbalancer.server.port=80")
    far = task(2, 2, addresses={}, host_ports={"80/tcp": 40_000})
    seen = with_public_peer(far, lacks=lacks, is_wired=False)
    assert (not lacks) == (PUBLIC in repr(ingresses_of(seen)))

    seen = with_public_peer(evolve(far, service_id=web.id), lacks=lacks, is_wired=False)
    made = document_of([web], seen.routes, task(1, 1, of=ENTRY), "")
    assert (not lacks) == (PUBLIC.encode() in made.files[file_name(web)])


def test_status_and_the_trial_name_the_node_and_the_remedy():
    view = wired(KEYED, evolve(LACKING, address=PUBLIC))
    (problem,) = of_nodes(view, "")
    assert (Code.PLAIN_REFUSED, "n2", True) == (problem.code, problem.subject, problem.is_trouble)
    assert all(words in problem.reason for words in ("with n1", "`wireguard = false`"))
    verdict = judge(view, view.sorted_nodes(), ["n2"], {}, ())
    assert [f"n2: {problem.reason}"] == verdict.failures
    assert [] == list(of_nodes(wired(evolve(LACKING, address=PUBLIC)), ""))
