"""Which connections keep a task that leaves from being stopped."""

import pytest

from meshswarm.network.open_requests import open_requests

LISTENS = "LISTEN 0 512 *:80 *:* cubic cwnd:10\n"


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("ESTAB 0 0 10.0.0.1:80 10.0.0.2:5 lastsnd:9000 lastrcv:2000", 1),  # unanswered
        ("ESTAB 0 0 10.0.0.1:80 10.0.0.2:5 lastrcv:2000", 1),  # being answered
        ("ESTAB 0 99 [::1]:80 [::1]:5 lastsnd:1900 lastrcv:2000", 1),  # a slow reader
        ("ESTAB 0 0 10.0.0.1:80 10.0.0.2:5 lastsnd:2000 lastrcv:2000", 1),  # cannot be told
        ("ESTAB 0 0 10.0.0.1:80 10.0.0.2:5 lastsnd:20000 lastrcv:20000", 0),
        ("ESTAB 0 0 [::1]:80 [::1]:5 bytes_received:9 lastsnd:20000 lastrcv:20000", 1),  # the first
        ("ESTAB 0 0 *:80 *:5 bytes_acked:7 bytes_received:9 lastsnd:20000 lastrcv:20000", 0),
        ("ESTAB 0 0 10.0.0.1:80 10.0.0.2:5 lastsnd:1900 lastrcv:2000", 0),  # answered
        ("ESTAB 0 0 10.0.0.1:5 10.0.0.2:80", 0),  # the task is the client
        ("TIME-WAIT 0 0 10.0.0.1:80 10.0.0.2:5", 0),
    ],
)
def test_a_connection_counts_while_its_answer_is_incomplete(line, count):
    assert count == open_requests(LISTENS + line, None, 10_000)
    assert 0 == open_requests(LISTENS + line, [81], 10_000)
