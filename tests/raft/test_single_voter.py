"""A cluster with one voter, where no answer of a peer ever moves anything on."""

from meshswarm.raft.config import RaftConfig
from meshswarm.raft.types import ConfState
from tests.raft.driving import A, carried_out, core_of


def test_a_read_is_confirmed_even_if_a_regular_heartbeat_carries_its_position() -> None:
    config = RaftConfig(node_id=A)
    core = core_of(conf=ConfState((A,)), config=config)
    for _ in range(2 * config.election_ticks):
        core.tick()
        carried_out(core)
    core.read_index("read")
    for _ in range(config.heartbeat_ticks):
        core.tick()
    readys, _ = carried_out(core)
    assert ["read"] == [read.context for ready in readys for read in ready.read_states]
