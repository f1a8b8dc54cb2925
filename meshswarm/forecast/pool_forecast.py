"""Let the pools of a simulated cluster add and remove nodes.

The decisions are those of production. The provider is a model: no program is ever called.
"""

from collections.abc import Iterator, Mapping
from statistics import median_high
from typing import Protocol

from attrs import evolve, frozen

from meshswarm.features.pools.decide.capacity import imagined, sample_of
from meshswarm.features.pools.decide.provider_answers import ProviderAnswer, Verb, calls_due
from meshswarm.features.pools.decide.steps import decide_pool
from meshswarm.forecast.clock import Clock
from meshswarm.forecast.ideal import IdealManagers
from meshswarm.forecast.outage_log import OutageLog
from meshswarm.formats.text_codes import ADD_FAILED, REMOVE_FAILED
from meshswarm.ids import NodeId
from meshswarm.model.member import MemberRole
from meshswarm.model.node import Node, NodeDescription, NodeRole
from meshswarm.model.node_pool import NodePool, PoolNode, PoolPhase
from meshswarm.store.commands import RegisterNode
from meshswarm.store.handlers.members import KEY_CHARACTERS
from meshswarm.store.topics.members import JoinCluster, NewMember
from meshswarm.store.topics.pools import PutPoolToken
from meshswarm.store.view import View

START_MS = 60_000
"""The assumed time until a new node is ready, in a pool without history."""

LOOK_MS, CALM_LOOK_MS = 1_000, 30_000
"""The time between two looks, and between two decisions while nothing changes or is due."""

_WORDS = {
    "adding": "is requested",
    "draining": "begins to drain",
    "kept": "stays",
    "removing": "is removed",
    "failed": "fails",
}
"""The events of pools that a timeline tells. The others repeat what the node's own state says."""


@frozen(kw_only=True)
class AssumedProvider:
    """How the provider of one pool is assumed to behave."""

    start_ms: int
    """The time from the request for a node until the node is ready."""
    basis: str
    """Where `start_ms` comes from: `given`, `history` or `default`."""
    samples: int = 0
    """The number of nodes in the history."""
    like: str | None = None
    """The real node whose resources new nodes have; None if they have the pool's offer."""
    error: str | None = None
    """Why each attempt to add a node fails; None if attempts succeed."""


@frozen(kw_only=True)
class PoolForecast:
    """The predicted fate of one pool. The numbers count nodes that have joined and are not gone."""

    name: str
    nodes_before: int
    nodes_most: int
    nodes: int
    coming: int
    """Nodes that are on their way in the end."""
    max: int
    added: tuple[str, ...]
    removed: tuple[str, ...]
    why: str | None
    """The reason why the pool lacks nodes at the end of the forecast."""
    assumed: AssumedProvider


def assumed_providers(view: View, start_ms: int | None = None) -> dict[str, AssumedProvider]:
    """Return the assumptions for each pool. With `start_ms`, all providers work, at that speed."""
    return {name: _assumed(view, pool, start_ms) for name, pool in sorted(view.node_pools.items())}


def _assumed(view: View, pool: NodePool, start_ms: int | None) -> AssumedProvider:
    sample = sample_of(view, pool)
    like = sample.name if sample else None
    if start_ms is not None:
        return AssumedProvider(start_ms=start_ms, basis="given", like=like)
    events = [event for event in pool.events if event.at_ms >= pool.updated_at_ms]
    asked = {event.node: event.at_ms for event in events if event.event == "adding"}
    ready = (event for event in events if event.event == "ready" and event.node in asked)
    times = [event.at_ms - asked[event.node] for event in ready]
    is_failing = pool.state.failures > 0 and any(event.event == "failed" for event in events)
    return AssumedProvider(
        start_ms=median_high(times) if times else START_MS,
        basis="history" if times else "default",
        samples=len(times),
        like=like,
        error=pool.state.error.removeprefix(ADD_FAILED) if is_failing else None,
    )


class Hosts(Protocol):
    """The hosts of the simulated cluster."""

    def start_host(self, node: Node) -> None:
        """Start the node's host with its agent."""

    def end_host(self, node_id: NodeId) -> None:
        """End the node's host, if it runs."""


class SimulatedPools:
    """Takes the steps of the production rule in the simulated cluster, and plays the providers."""

    def __init__(
        self,
        providers: Mapping[str, AssumedProvider],
        ideal: IdealManagers,
        clock: Clock,
        log: OutageLog,
        hosts: Hosts,
    ) -> None:
        self._providers, self._ideal, self._clock = providers, ideal, clock
        self._log, self._hosts, self._before = log, hosts, ideal.view
        pools = {name: ideal.view.node_pools[name] for name in providers}
        self._first = {name: _present(pool) for name, pool in pools.items()}
        self._seen = {name: dict.fromkeys(names) for name, names in self._first.items()}
        self._most = {name: len(names) for name, names in self._first.items()}
        self._why = dict.fromkeys(providers, "")
        self._reported = dict.fromkeys(providers, "")
        self._decided: dict[str, tuple[int, int]] = {}
        """The log index and log time of each pool's last decision."""

    def look(self) -> None:
        """Look at all pools now, and again and again."""
        for name in self._providers if self._ideal.has_leader else ():
            answers = list(self._provide(self._ideal.view.node_pools[name]))
            pool = self._ideal.view.node_pools[name]
            if answers or self._is_due(pool):
                self._decide(pool, answers)
        self._clock.after(LOOK_MS, self.look)

    def forecasts(self) -> Iterator[PoolForecast]:
        """Yield what has become of each pool."""
        for name, assumed in self._providers.items():
            pool, first = self._ideal.view.node_pools[name], self._first[name]
            present = _present(pool)
            yield PoolForecast(
                name=name,
                nodes_before=len(first),
                nodes_most=self._most[name],
                nodes=len(present),
                coming=sum(node.phase.is_coming for node in pool.state.nodes),
                max=pool.spec.max_nodes,
                added=tuple(seen for seen in self._seen[name] if seen not in first),
                removed=tuple(seen for seen in self._seen[name] if seen not in present),
                why=self._why[name] or None,
                assumed=assumed,
            )

    def _is_due(self, pool: NodePool) -> bool:
        """Return whether a decision could differ from the last one. Decisions are expensive."""
        index, last_ms = self._decided.get(pool.name, (-1, 0))
        ends = [last_ms + CALM_LOOK_MS, pool.state.not_before_ms]
        ends += (node.idle_since_ms + pool.spec.idle_ms for node in pool.state.nodes)
        now_ms = self._ideal.log_time_ms()
        return index != self._ideal.view.index or any(last_ms < end <= now_ms for end in ends)

    def _decide(self, pool: NodePool, answers: list[ProviderAnswer]) -> None:
        view, now_ms, name = self._ideal.view, self._ideal.log_time_ms(), pool.name
        self._decided[name] = view.index, now_ms
        verdict = decide_pool(view, pool, now_ms, answers)
        self._why[name] = verdict.why
        if verdict.step is None:
            if verdict.why != self._reported[name] and now_ms >= pool.state.not_before_ms:
                self._reported[name] = verdict.why
                if verdict.why:
                    self._log.add("pool", f"{name}: {verdict.why}")
            return
        if self._ideal.submit(verdict.step).error is not None:
            return  # as on a real leader, the next look decides again
        for event in verdict.step.events:
            if event.event in _WORDS:
                self._log.add("pool", f"{_WORDS[event.event]}: {event.message}", node=event.node)
        for node in verdict.step.state.nodes:
            if node.phase is PoolPhase.REMOVING and node.node_id is not None:
                self._hosts.end_host(node.node_id)
        present = _present(self._ideal.view.node_pools[name])
        self._seen[name] |= dict.fromkeys(present)
        self._most[name] = max(self._most[name], len(present))

    def _provide(self, pool: NodePool) -> Iterator[ProviderAnswer]:
        """Answer the calls that are due, and let the nodes join whose time has come."""
        assumed, now_ms = self._providers[pool.name], self._ideal.log_time_ms()
        if assumed.basis == "given" and pool.state.list_error:
            hosts = frozenset(member.name for member in pool.state.nodes).union(pool.state.unknown)
            yield ProviderAnswer(verb=Verb.LIST, listed=hosts, before=pool.state.nodes)
        due = calls_due(pool, now_ms)
        for node in pool.state.nodes:
            verb = due.get(node.name)
            has_booted = now_ms + LOOK_MS // 2 >= node.since_ms + assumed.start_ms
            if verb is Verb.REMOVE:
                error = node.error.removeprefix(REMOVE_FAILED) if assumed.basis != "given" else ""
                yield ProviderAnswer(verb=verb, node=node.name, error=error)
            elif verb is Verb.ADD:
                token_id = f"simulated-{node.name}"
                self._ideal.submit(
                    PutPoolToken(name=pool.name, node=node.name, token_id=token_id, digest=b"")
                )
                yield ProviderAnswer(verb=verb, node=node.name, error=assumed.error or "")
            elif node.phase.is_coming and has_booted and not assumed.error:
                self._arrive(pool, node)

    def _arrive(self, pool: NodePool, node: PoolNode) -> None:
        """Let the node join and register. With an expired token it stays out."""
        node_id = node.node_id or NodeId(f"simulated-{node.name}")
        if node.node_id is None:
            key = bytes(KEY_CHARACTERS)
            member = NewMember(id=node_id, name=node.name, role=MemberRole.WORKER, public_key=key)
            token_id = node.token_ids[-1] if node.token_ids else ""
            if self._ideal.submit(JoinCluster(token_id=token_id, member=member)).error is not None:
                return
        if node_id not in self._ideal.view.nodes:
            registration = RegisterNode(
                node_id=node_id,
                name=node.name,
                role=NodeRole.WORKER,
                address="",
                incarnation=1,
                labels={},
                description=self._description(pool, node.name),
            )
            if self._ideal.submit(registration).error is None:
                self._hosts.start_host(self._ideal.view.nodes[node_id])

    def _description(self, pool: NodePool, name: str) -> NodeDescription:
        if like := self._before.node_named(self._providers[pool.name].like or ""):
            return evolve(
                like.description,
                hostname=name,
                low_disk="",
                images=(),
                second_writers={},
                compose_doubles={},
            )
        managers = (node for node in self._before.sorted_nodes() if node.role is NodeRole.MANAGER)
        release = next((manager.description.meshswarm_version for manager in managers), "")
        return evolve(imagined(pool.spec.offer, name).description, meshswarm_version=release)


def _present(pool: NodePool) -> list[str]:
    phases = (PoolPhase.RUNNING, PoolPhase.DRAINING)
    return [node.name for node in pool.state.nodes if node.phase in phases]
