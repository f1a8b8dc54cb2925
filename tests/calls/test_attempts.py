"""A client's way round the managers: when it gives up."""

import pytest

from meshswarm.calls import attempts
from meshswarm.calls.attempts import Attempts, Patience
from meshswarm.errors import Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Peer, PeerRole


@pytest.fixture
def silent() -> Link:
    """A link to a manager that was never dialed."""
    own, other = keys.generate(), keys.generate()
    peer = Peer(name="n1", role=PeerRole.MANAGER, public_key=other.public, address="127.0.0.1:1")
    return Endpoint(own, name="own", incarnation=1).link(peer)


async def asked(link: Link) -> int:
    """How often the manager is asked at most twice, without any patience."""
    tries = Attempts([link], Patience(limit_s=0.0))
    times = 0
    while times < 2 and await tries.next() is not None:
        times += 1
        tries.note(link, Unavailable("nobody answers"))
    return times


async def test_a_request_fails_when_the_patience_is_over(silent: Link) -> None:
    assert await asked(silent) == 1


async def test_waiting_for_a_processor_does_not_use_the_patience_up(
    silent: Link, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited = iter([0.0])
    monkeypatch.setattr(attempts, "processor_wait_s", lambda: next(waited, 100.0))
    assert await asked(silent) == 2


def test_the_kernel_tells_how_long_this_thread_waited() -> None:
    assert attempts.processor_wait_s() >= 0.0
