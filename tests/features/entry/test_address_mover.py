"""Real managers call the address command, and a new leader repeats a call that had begun."""

import json

from attrs import evolve

from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.features.entry.leader.address import AddressMover
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY
from meshswarm.model.node import NodeDescription, NodeRole, NodeState
from meshswarm.store.commands import RegisterNode, SetNodeState
from tests.support.managers import FAST, OPS_PEER, managers, until

PROGRAM = """#!/bin/sh
cd "$(dirname "$0")"
[ -e hangs ] && cat >> "$1" && exec sleep 1000
cat >> "$1"
[ -e fails ] && echo "the token has expired" >&2 && exit 3
exit 0
"""
"""Notes each request in a file named after its argument."""

WORKER = NodeId("idw")
PATIENT = evolve(FAST, liveness=LivenessPolicy(suspect_ms=300_000, down_ms=600_000))
"""The worker has no agent, and must not be called down."""


async def test_a_call_is_repeated_until_it_succeeds_and_its_failure_is_listed(tmp_path, capsys):
    (program := tmp_path / "move").write_text(PROGRAM)
    program.chmod(0o755)
    hangs, fails, noted = (tmp_path / name for name in ("hangs", "fails", "assign"))
    for file in (hangs, fails, noted):
        file.touch()
    async with managers(tmp_path, 3, clients=(OPS_PEER,), settings=PATIENT) as cluster:
        await until(lambda: all(member.manager_node for member in cluster.members))
        parts = {
            member: cluster.tasks.create_task(AddressMover(member.manager_node).run())
            for member in cluster.members
        }

        async def listed() -> dict:
            capsys.readouterr()
            assert 0 == await cluster.command("entry", "ls", "-o", "json")
            return json.loads(capsys.readouterr().out)["floating"][0]

        try:
            leader = await cluster.leads()
            await leader.propose(
                RegisterNode(
                    node_id=WORKER,
                    name="w",
                    role=NodeRole.WORKER,
                    address="",
                    incarnation=1,
                    labels={},
                    description=NodeDescription(),
                )
            )
            await leader.propose(SetNodeState(node_id=WORKER, state=NodeState.READY, message=""))
            options = ("--address-only", "--address=203.0.113.7", f"--address-command={program}")
            assert 0 == await cluster.command("entry", "enable", *options)
            await until(lambda: noted.read_text().endswith("\n"))
            parts[dead := await cluster.leads()].cancel()
            await dead.stop()
            hangs.unlink()
            feed = (await cluster.leads(not_=dead)).manager_node.driver.feed
            await until(lambda: feed.view.http_entries[ENTRY].move.failures > 0)
            assert "exited with code 3: the token has expired" in (await listed())["message"]

            fails.unlink()
            await until(lambda: feed.view.http_entries[ENTRY].move.is_done)
            row = await listed()
            assert (["w"], "") == (row["holders"], row["message"])
            requests = [json.loads(line) for line in noted.read_text().splitlines()]
            assert {("203.0.113.7", "w")} == {
                (request["address"], request["node"]) for request in requests
            }
        finally:
            for part in parts.values():
                part.cancel()
