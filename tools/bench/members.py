"""How long a host takes to join, and a node to become a manager.

    python3 tools/run.py bench members [--runs 5] [--megabytes 50]

join      from the start of `node join` until tasks can be placed on the node
promote   from the command until the new manager votes, in a cluster with this much state. The
          manager copies all of it
"""

import argparse
import asyncio
import os
import tempfile
import time
from pathlib import Path

from meshswarm.cli.contexts.connection import connect
from meshswarm.client import Client
from meshswarm.ids import NodeId
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.reports.managers import votes_of
from meshswarm.store.commands import PutConfig
from meshswarm.store.topics.members import SetMemberRole
from tests.support.joined_nodes import JoinedNodes, joined_nodes
from tools.bench.lab import PATIENCE_S, emit, say, seen, spread

CONFIG_BYTES = 250_000

LOOK_S = 0.02
"""How often the benchmark asks who votes."""

SHORT_LOG = {"MESHSWARM_RAFT_SNAPSHOT_ENTRIES": "100", "MESHSWARM_RAFT_TRAILING_ENTRIES": "10"}
"""So that a new manager needs a snapshot."""


async def joined_ms(nodes: JoinedNodes, name: str) -> tuple[NodeId, float]:
    """Add a node, and return its id and how long that took."""
    async with connect(nodes.dev.context) as client:
        began = time.perf_counter()
        await asyncio.to_thread(nodes.join, name)
        view = await seen(
            client,
            lambda view: (
                (node := view.node_named(name)) is not None and node.state is NodeState.READY
            ),
        )
        elapsed_ms = 1_000 * (time.perf_counter() - began)
        node = view.node_named(name)
        assert node is not None
        return node.id, elapsed_ms


async def fill(client: Client, megabytes: int) -> None:
    """Store configs of this size in total, which cannot be compressed."""
    for number in range(megabytes * 1_000_000 // CONFIG_BYTES):
        await client.propose(PutConfig(name=f"filler-{number}", data=os.urandom(CONFIG_BYTES)))


async def promoted_ms(client: Client, node_id: NodeId) -> float:
    """Make the node a manager, and return how long it took until it votes."""
    began = time.perf_counter()
    await client.propose(SetMemberRole(node_id=node_id, role=NodeRole.MANAGER))
    async with asyncio.timeout(PATIENCE_S):
        while not votes_of(await client.statuses()).has(node_id):  # noqa: ASYNC110 - a remote state
            await asyncio.sleep(LOOK_S)
    return 1_000 * (time.perf_counter() - began)


async def measure(nodes: JoinedNodes, runs: int, megabytes: int) -> None:
    """Let nodes join, then promote one after the other."""
    joins: list[float] = []
    promotions: list[float] = []
    ids: list[NodeId] = []
    async with connect(nodes.dev.context) as client:
        await client.read()  # as soon as the first node leads
    for number in range(runs):
        node_id, elapsed_ms = await joined_ms(nodes, f"n{number + 2}")
        ids.append(node_id)
        joins.append(elapsed_ms)
        say(f"join {number + 1}/{runs}: {elapsed_ms:.0f} ms")
    emit("members", "join", **spread(joins, "ms"))
    async with connect(nodes.dev.context) as client:
        await fill(client, megabytes)
        for number, node_id in enumerate(ids):
            promotions.append(await promoted_ms(client, node_id))
            say(f"promote {number + 1}/{runs}: {promotions[-1]:.0f} ms")
    emit("members", "promote", megabytes=megabytes, **spread(promotions, "ms"))


def main() -> None:
    """Measure on a cluster of its own, and print the figures."""
    parser = argparse.ArgumentParser(prog="bench members", description=__doc__)
    parser.add_argument("--runs", type=int, default=5, choices=range(1, 9))
    parser.add_argument("--megabytes", type=int, default=50)
    wanted = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="meshswarm-bench-") as directory:
        os.environ["XDG_STATE_HOME"] = f"{directory}/state"
        with joined_nodes(Path(directory) / "nodes", **SHORT_LOG) as nodes:
            nodes.init("n1")
            asyncio.run(measure(nodes, wanted.runs, wanted.megabytes))


if __name__ == "__main__":
    main()
