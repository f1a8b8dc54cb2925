"""Real managers call a provider, and a new leader goes on where a killed one stopped."""

import asyncio
import json
import sys

import pytest

from meshswarm.cluster.members.join_token import token_in
from meshswarm.features.pools.decide.provider_answers import Verb
from meshswarm.features.pools.leader import keeper
from meshswarm.features.pools.leader import keeper as provider
from meshswarm.formats.pasted_line import JOIN_TOKEN, decode
from meshswarm.mesh import keys
from meshswarm.model.node_pool import NodePool, PoolPhase, PoolSpec
from meshswarm.node.joining import ask_to_join
from tests.support.managers import OPS_PEER, managers, until
from tests.support.patience import PATIENCE_S

PROVIDER = """
folder=$(dirname "$0")
[ "$1" = list ] && echo '{"nodes": []}' && exit
cat >> "$folder/$1"
[ -e "$folder/hangs" ] && exec sleep 1000
exit 0
"""
"""Notes each request in a file named after its verb."""


async def test_a_new_leader_repeats_an_add_under_the_same_name(
    tmp_path, monkeypatch, capsys, caplog
):
    monkeypatch.setattr(keeper, "LOOK_S", 0.02)
    (script := tmp_path / "provider").write_text(PROVIDER)
    (hangs := tmp_path / "hangs").touch()
    (noted := tmp_path / "add").touch()
    async with managers(tmp_path, 3, clients=(OPS_PEER,)) as cluster:
        await until(lambda: all(member.manager_node for member in cluster.members))
        parts = {
            member: cluster.tasks.create_task(keeper.PoolKeeper(member.manager_node, "test").run())
            for member in cluster.members
        }
        try:
            options = ("--min", "1", "--max", "2", "--cpus", "2", "--memory", "1G")
            declare = ("node", "autoscale", "p", "--provider", f"sh {script}", *options)
            assert 0 == await cluster.command(*declare)
            await until(lambda: noted.read_text().endswith("\n"))
            parts[dead := await cluster.leads()].cancel()
            await dead.stop()
            hangs.unlink()
            feed = (await cluster.leads(not_=dead)).manager_node.driver.feed
            await until(lambda: feed.view.node_pools["p"].state.nodes[0].phase is PoolPhase.JOINING)

            requests = [json.loads(line) for line in noted.read_text().splitlines()]
            (one,) = feed.view.node_pools["p"].state.nodes
            tokens = [request.pop("token") for request in requests]
            assert len(requests) == len(set(tokens)) >= 2
            assert all(request == requests[0] for request in requests)
            assert (one.name, 2.0) == (requests[0]["node"], requests[0]["cpus"])

            first, pair = token_in(decode(JOIN_TOKEN, tokens[0])), keys.generate()
            await asyncio.to_thread(ask_to_join, first, pair, one.name, "", PATIENCE_S)
            await until(lambda: feed.view.node_pools["p"].state.nodes[0].node_id == pair.id)
            capsys.readouterr()
            assert 0 == await cluster.command("events", "--filter", "kind=pool", "-o", "json")
            events = [json.loads(line)["event"] for line in capsys.readouterr().out.splitlines()]
            assert ["created", "adding", "added"] == events
            for asked in (("node", "autoscale", "p"), ("cluster", "log")):
                assert 0 == await cluster.command(*asked)
            printed = capsys.readouterr().out
            assert "it has joined, but is not ready yet" in printed
            assert not any(token in printed + caplog.text for token in tokens)
        finally:
            for part in parts.values():
                part.cancel()


def pool_of(*words):
    return NodePool(name="p", spec=PoolSpec(provider=words, max_nodes=1))


NOT_JSON = 'the command did not print JSON of the form {"nodes": ["NAME", ...]}'


@pytest.mark.parametrize(
    ("script", "error", "listed"),
    [
        ("""echo '{"nodes": ["a", "b"], "more": 1}'""", "", {"a", "b"}),
        ("echo a b", NOT_JSON, set()),
        ("""echo '{"nodes": [1]}'""", NOT_JSON, set()),
        (r"""printf %s '{"nodes": ["\u001b[2J"]}'""", NOT_JSON, set()),
        ("exec yes", "the command printed more than 262144 bytes", set()),
        ("echo no quota >&2; exit 3", "the command exited with code 3: no quota", set()),
    ],
)
async def test_only_a_list_of_names_is_an_answer_to_list(script, error, listed):
    answer = await provider.call(pool_of("sh", "-c", script), "c", Verb.LIST)
    assert (error, listed) == (answer.error, answer.listed)


async def test_a_call_that_hangs_is_killed_and_errors_hide_the_token(monkeypatch):
    echo = pool_of(sys.executable, "-c", "import json; exit(json.loads(input())['token'])")
    answer = await provider.call(echo, "c", Verb.ADD, "n", "msj1-sesame")
    assert "the command exited with code 1: ..." == answer.error
    monkeypatch.setattr(provider, "CALL_S", {Verb.REMOVE: 0.05})
    answer = await provider.call(pool_of("sh", "-c", "sleep 1000"), "c", Verb.REMOVE, "n")
    assert "the command took longer than 0.05 s, and was killed" == answer.error
