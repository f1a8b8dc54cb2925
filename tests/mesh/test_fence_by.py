"""Two processes of a node, at a manager that knows which one the cluster has accepted."""

from attrs import evolve

from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.frames import Type, encode
from meshswarm.mesh.peers import Lane, PeerRole
from tests.mesh.meeting import eventually, peer_of

PAIRS = {name: keys.generate() for name in ("judge", "node")}
JUDGE, NODE = [peer_of(pair, name, PeerRole.MANAGER) for name, pair in PAIRS.items()]


def process(name, incarnation):
    return Endpoint(
        PAIRS[name], name=name, incarnation=incarnation, listen="127.0.0.1:0", peers=[JUDGE, NODE]
    )


async def dial(caller, peer, called):
    link = caller.link(evolve(peer, address=called.address))
    link.open(Lane.CONTROL)
    await eventually(lambda: link.last_heard)


async def test_a_process_that_was_replaced_keeps_no_newer_one_out():
    judge, older, newer = process("judge", 1), process("node", 1), process("node", 2)
    newer.on_fenced((refused := []).append)
    async with judge.opened(), older.opened(), newer.opened():
        await dial(older, JUDGE, judge)
        judge.fence_by(lambda _: 2)
        await dial(newer, JUDGE, judge)
        assert [] == refused


async def test_a_manager_does_not_return_once_a_newer_process_may_have_voted_at_its_address():
    judge, older, newer = process("judge", 1), process("node", 1), process("node", 2)
    older.on_fenced((ended := []).append)
    judge.fence_by(lambda _: 1)
    async with judge.opened(), older.opened():
        async with newer.opened():
            await dial(judge, NODE, newer)
        await dial(older, JUDGE, judge)
        assert "is newer" in ended[0].message


async def test_a_late_message_of_a_dead_process_does_not_cut_off_its_successor():
    judge, older, newer = process("judge", 1), process("node", 1), process("node", 2)
    judge.fence_by(lambda _: 1)
    async with judge.opened(), newer.opened():
        listener = judge._listener
        async with older.opened():
            await dial(older, JUDGE, judge)
            (connection,) = listener._channels
        await eventually(lambda: not listener._has_dialed(NODE.id))
        await dial(newer, JUDGE, judge)
        (lane,) = listener.lanes_of(NODE.id)
        listener._deliver(connection, encode(Type.PING, 1, 99, 0, "", None, (), judge._site.limits))
        assert lane.is_up
