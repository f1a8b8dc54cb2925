"""Which requests a rehearsal sends for the routes of a stack, and which answers fail them."""

import pytest
from attrs import evolve

from meshswarm.features.backup.decide.route_requests import MAX_REQUESTS, fault_in, requests_of
from tests.features.backup.test_copies import of


def routed(rule, **more):
    labels = {"routers.web.rule": rule, "services.web.loadbalancer.server.port": "3000"}
    labels |= {key.replace("_", "."): value for key, value in more.items()}
    return evolve(of("shop", "web"), labels={f"traefik.http.{k}": v for k, v in labels.items()})


@pytest.mark.parametrize(
    ("rule", "addresses"),
    [
        ("Host(`a.test`, `b.test`)", ["a.test/", "b.test/"]),
        ("Host(`a.test`) && (Path(`/api`) || PathPrefix(`/api/`))", ["a.test/api"]),
        ("Host(`*.a.test`) && !PathPrefix(`/admin`)", ["www.a.test/"]),
        ("PathPrefix(`/shop`)", ["localhost/shop"]),
        ("Host(", []),
    ],
)
def test_each_host_and_path_is_requested_once(rule, addresses):
    assert addresses == [request.address for request in requests_of([of("shop"), routed(rule)])]


def test_the_request_is_the_one_that_the_entry_would_pass_on():
    rule = "Host(`a.test`) && PathPrefix(`/api/a b`)"
    web = routed(
        rule,
        routers_secure_rule=rule,
        routers_secure_tls="true",
        routers_secure_middlewares="strip@docker",
        middlewares_strip_stripprefix_prefixes="/other, /api",
    )
    (request,) = requests_of([web])
    lines = request.text.decode().split("\r\n")
    assert (3000, ["GET /a%20b HTTP/1.1", "Host: a.test"]) == (request.port, lines[:2])
    assert "X-Forwarded-Proto: https" in lines


def test_no_request_goes_to_another_server_or_in_another_protocol():
    rule, server = "Host(`a.test`)", "services_web_loadbalancer_server"
    for option in ({f"{server}_url": "http://127.0.0.1:1"}, {f"{server}_scheme": "h2c"}):
        assert [] == requests_of([routed(rule, **option)])


def test_the_number_of_requests_is_limited():
    rule = " || ".join(f"Host(`h{number}.test`)" for number in range(2 * MAX_REQUESTS))
    assert len(requests_of([routed(rule)])) == MAX_REQUESTS


@pytest.mark.parametrize(
    ("answer", "fault"),
    [
        (b"HTTP/1.1 200 OK\r\n", ""),
        (b"HTTP/1.0 404 Not Found\r\n", ""),
        (b"HTTP/1.1 503 \r\n", "gets the status 503"),
        (b"SSH-2.0-OpenSSH", "gets an answer that is not HTTP"),
        (b"", "gets no answer"),
    ],
)
def test_only_a_server_error_or_no_answer_is_a_fault(answer, fault):
    assert fault == fault_in(answer)
