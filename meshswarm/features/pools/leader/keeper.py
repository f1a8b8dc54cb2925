"""Keep the pools at the size that the load needs, while this manager leads.

A step is in the log before the provider is called for it. So a new leader finds every call that may
have begun, and repeats it under the same node name. Without pools, this part sleeps.
"""

import asyncio
import json
import logging
import re
import sys
from collections.abc import Iterator, Mapping

from attrs import define

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.cluster.outbound import command
from meshswarm.errors import MeshswarmError
from meshswarm.features.pools.decide.capacity import check_step
from meshswarm.features.pools.decide.provider_answers import ProviderAnswer, Verb, calls_due
from meshswarm.features.pools.decide.steps import decide_pool
from meshswarm.model.node import NodeRole
from meshswarm.model.node_pool import NodePool
from meshswarm.store.topics.pools import PutPoolToken
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.pools")

LOOK_S = 1.0
"""The least time between two looks at the pools."""

REST_FACTOR = 10
"""The pause after a look is at least this many times as long as its decisions took."""

LIST_S, MAX_LIST_S = 60.0, 480.0
"""The time between two calls of `list`. It doubles while the lists are wrong."""

MAX_CALLS = 20
"""How many calls of one pool's provider run at a time."""

Call = asyncio.Task[ProviderAnswer | None]

CONTRACT = 1
"""The version of the requests and answers."""

CALL_S: Mapping[Verb, float] = {Verb.ADD: 300.0, Verb.REMOVE: 300.0, Verb.LIST: 30.0}
"""How long a call may take. Then its process group is killed."""

MAX_ANSWER_BYTES = 256 << 10

_HOST_NAME = re.compile(r"[!-~]{1,253}")


@define
class _Work:
    """The leader's work for one pool."""

    calls: dict[str, Call]
    """The calls whose answers are not in the log yet, by node. The key of `list` is empty."""
    since_s: float
    """When this leader first looked at the pool."""
    list_at_s: float = 0.0
    list_pause_s: float = 0.0
    provider: tuple[str, ...] = ()


class PoolKeeper:
    """A part of each manager."""

    def __init__(self, manager: ManagerNode, cluster_id: str) -> None:
        self._driver, self._proposals = manager.driver, manager.proposals
        self._membership, self._cluster_id = manager.membership, cluster_id
        self._work: dict[str, _Work] = {}
        self._deciding_s = 0.0

    async def run(self) -> None:
        """Work until cancelled."""
        with self._driver.feed.watching(frozenset({Table.NODE_POOLS})) as watch:
            async with asyncio.TaskGroup() as calls:
                while True:
                    pools = watch.take()[0].node_pools
                    names = sorted(pools) if self._driver.core.leads else []
                    self._give_up(set(self._work).difference(names))
                    self._deciding_s = 0.0
                    for name in names:
                        await self._look(name, calls)
                    if pools:
                        await asyncio.sleep(max(LOOK_S, REST_FACTOR * self._deciding_s))
                    else:
                        await watch.wait()

    def _give_up(self, names: set[str]) -> None:
        """Kill the calls for pools that are gone, or that another leader keeps now."""
        for name in names:
            for call in self._work.pop(name).calls.values():
                call.cancel()

    async def _look(self, name: str, calls: asyncio.TaskGroup) -> None:
        work = self._work.setdefault(name, _Work({}, asyncio.get_running_loop().time()))
        try:
            await self._step(name, work)
            pool = self._driver.feed.view.node_pools.get(name)
            for node, verb in self._due(pool, work) if pool else ():
                work.calls[node] = calls.create_task(self._call(name, verb, node), name="provider")
        except MeshswarmError as error:  # the answers stay, and the next look tries again
            log.info("the step of a pool was not stored pool=%s: %s", name, error.message)
        except Exception:  # a manager is worth more than its pools
            log.exception("cannot decide about pool=%s", name)

    async def _step(self, name: str, work: _Work) -> None:
        """Store the pool's next step, with the answers that have come."""
        view: View = self._driver.feed.view
        pool = view.node_pools.get(name)
        if pool is None:
            return
        done = {node: call.result() for node, call in work.calls.items() if call.done()}
        answers = [answer for answer in done.values() if answer is not None]
        clock, now_ms = asyncio.get_running_loop().time, self._proposals.log_time_ms()
        began_s = clock()
        leading_ms = round(1_000 * (began_s - work.since_s))
        step = (await asyncio.to_thread(decide_pool, view, pool, now_ms, answers, leading_ms)).step
        self._deciding_s += clock() - began_s
        if step is not None:
            check_step(self._driver.feed.view, step)
            await self._proposals.propose(step)
            for event in step.events:
                log.info("%s pool=%s node=%s: %s", event.event, name, event.node, event.message)
        for node in done:
            del work.calls[node]
        if "" in done:
            state = pool.state if step is None else step.state
            longer = min(max(2 * work.list_pause_s, LIST_S), MAX_LIST_S)
            work.list_pause_s = longer if state.list_error or state.unknown else LIST_S
            work.list_at_s = clock() + work.list_pause_s

    def _due(self, pool: NodePool, work: _Work) -> Iterator[tuple[str, Verb]]:
        """Yield the calls to begin. A node has one call at a time."""
        if work.provider != pool.spec.provider and "" not in work.calls:
            work.provider, work.list_at_s, work.list_pause_s = pool.spec.provider, 0.0, 0.0
        due = calls_due(pool, self._proposals.log_time_ms())
        if work.list_at_s <= asyncio.get_running_loop().time():
            due = {"": Verb.LIST} | due
        for node, verb in due.items():
            if node not in work.calls and len(work.calls) < MAX_CALLS:
                yield node, verb

    async def _call(self, name: str, verb: Verb, node: str) -> ProviderAnswer | None:
        """Return the provider's answer; None if the call was not made."""
        try:
            pool = (await self._proposals.read()).node_pools.get(name)
            if pool is None or not self._driver.core.leads:  # a deposed leader must not call
                return None
            if node and calls_due(pool, self._proposals.log_time_ms()).get(node) is not verb:
                return None
            token = await self._token(name, node) if verb is Verb.ADD else ""
            return await call(pool, self._cluster_id, verb, node, token)
        except MeshswarmError as error:  # the call stays due
            log.warning("cannot call the provider pool=%s: %s", name, error.message)
        except Exception as error:  # a manager is worth more than its pools
            log.exception("cannot call the provider pool=%s", name)
            return ProviderAnswer(verb=verb, node=node, error=type(error).__name__)
        return None

    async def _token(self, name: str, node: str) -> str:
        """Create a join token for the node. Only its digest enters the log."""
        own = self._driver.core.id
        token = TokenContent.new(sorted(self._membership.managers, key=lambda peer: peer.id != own))
        digest = token.command(NodeRole.WORKER).digest
        await self._proposals.propose(
            PutPoolToken(name=name, node=node, token_id=token.id, digest=digest)
        )
        return token.line()


def request_of(pool: NodePool, cluster_id: str, verb: Verb, node: str, token: str) -> bytes:
    """Return the JSON that the provider reads."""
    request: dict[str, object] = {"contract": CONTRACT, "cluster": cluster_id, "pool": pool.name}
    if verb is not Verb.LIST:
        request["node"] = node
    if verb is Verb.ADD:
        offer = pool.spec.offer
        request |= {
            "token": token,
            "cpus": offer.resources.nano_cpus / 1e9,
            "memory_bytes": offer.resources.memory_bytes,
            "platform": f"{offer.os}/{offer.arch}",
            "runtimes": [kind.value for kind in offer.runtimes],
            "labels": dict(offer.labels),
        }
    return json.dumps(request).encode() + b"\n"


async def call(
    pool: NodePool, cluster_id: str, verb: Verb, node: str = "", token: str = ""
) -> ProviderAnswer:
    """Run the provider, and return its answer. Errors never contain the token."""
    program, *arguments = pool.spec.provider
    words = [sys.executable, "-P", "-m", program] if program == "meshswarm" else [program]
    output = bytearray() if verb is Verb.LIST else None
    try:
        async with asyncio.timeout(CALL_S[verb]):
            error = await command.run(
                [*words, *arguments, verb.value],
                request_of(pool, cluster_id, verb, node, token),
                output=output,
                max_output=MAX_ANSWER_BYTES,
                hidden=[token],
            )
    except TimeoutError:
        error = f"the command took longer than {CALL_S[verb]:g} s, and was killed"
    listed = frozenset[str]() if output is None or error else _names_in(output)
    if listed is None:
        error = 'the command did not print JSON of the form {"nodes": ["NAME", ...]}'
    return ProviderAnswer(
        verb=verb, node=node, error=error, listed=listed or frozenset(), before=pool.state.nodes
    )


def _names_in(output: bytearray) -> frozenset[str] | None:
    """Return the names in an answer to `list`; None if the answer has another form."""
    try:
        answer = json.loads(output)
    except ValueError, RecursionError:
        return None
    names = answer.get("nodes") if isinstance(answer, dict) else None
    if not isinstance(names, list):
        return None
    are_names = all(isinstance(name, str) and _HOST_NAME.fullmatch(name) for name in names)
    return frozenset(names) if are_names else None
