"""Let the nodes ping each other over the overlay, and judge whether it works.

A cluster without services has no overlay devices, so its nodes report no trouble whatever the
firewalls drop. The trial makes them set their devices up for some seconds.
"""

import asyncio
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import combinations

from attrs import frozen

from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeState
from meshswarm.network.devices import TUNNEL_PORT, VXLAN_PORT
from meshswarm.network.trial import HOLD_S, METHOD, Tried
from meshswarm.reports.overlay import ENCRYPTING, MOST_NAMED, Overlay
from meshswarm.store.view import Table, View

ROUNDS = 12
"""A pair has failed after this many rounds in which all nodes sent pings. These take longer than
WireGuard's 5 s between two handshakes, and a slow host makes them longer, not fewer."""

PAUSE_S = 0.5
"""The time between two rounds."""

CALL_S = 0.8 * HOLD_S
"""How long a node may take to answer. The others keep their devices meanwhile."""

_OPEN_PORTS = (
    f"all hosts need UDP {VXLAN_PORT} and {TUNNEL_PORT} open to each other, also in the provider's "
    "firewall"
)
_LOWER_MTU = (
    "the path carries smaller packets than the hosts' devices, as inside a VPN. On these hosts, "
    "lower the MTU of the device with that address, such as with `ip link set eth0 mtu 1280`"
)
_ENCRYPT = "hosts with public addresses need WireGuard"

Answers = Mapping[NodeId, Tried | MeshswarmError]
Pair = frozenset[NodeId]


@frozen(kw_only=True)
class OverlayResult:
    """The result of a trial."""

    summary: str = ""
    """A sentence about the overlay, if it was tried and works."""
    warnings: Sequence[str] = ()
    failures: Sequence[str] = ()
    advice: str = _OPEN_PORTS
    """A sentence about what the failures call for."""

    def check(self, done: str) -> None:
        """Raise `MeshswarmError` if the overlay does not work. `done` says what has succeeded."""
        if self.failures:
            raise MeshswarmError(
                f"{done}, but the overlay does not work: tasks on these hosts cannot reach others",
                details=self.failures,
                hint=f"{self.advice} (`meshswarm help hosts`). Mend that, and run the same "
                "command again: it repeats the trial",
            )


async def try_overlay(
    client: Client, own: Collection[str], *, with_others: bool, timeout_s: float
) -> OverlayResult:
    """Try the overlay between the nodes with the names `own`, and `with_others` also between these
    and the rest of the cluster. `timeout_s` limits the wait for nodes that cannot be asked.

    :raises Unavailable: if no manager leads.
    """
    deadline, rounds, crossed = time.monotonic() + timeout_s, 0, set[Pair]()
    in_full = set[Pair]()
    while True:
        view = await client.read(Table.NODES, Table.NETWORKS)
        nodes = [server for server in view.servers() if with_others or server.name in own]
        asked = [node.id for node in nodes if len(nodes) > 1 and _can_take_part(node)]
        async with asyncio.TaskGroup() as group:
            calls = {
                node_id: group.create_task(_ask(client, node_id), name="try overlay")
                for node_id in asked
            }
        answers = {node_id: call.result() for node_id, call in calls.items()}
        for node_id, answer in answers.items():
            if isinstance(answer, Tried):  # an answer has crossed in both directions
                crossed |= {frozenset({node_id, other}) for other in answer.answered}
                in_full |= {frozenset({node_id, other}) for other in answer.in_full or ()}
        verdict = judge(view, nodes, own, answers, crossed, in_full)
        is_complete = not any(isinstance(answer, Unavailable) for answer in answers.values())
        rounds += is_complete
        is_over = rounds >= ROUNDS or (not is_complete and time.monotonic() >= deadline)
        if is_over or not verdict.failures:
            return verdict
        await asyncio.sleep(PAUSE_S)


def _can_take_part(node: Node) -> bool:
    return node.is_wired and node.state is not NodeState.DOWN and not node.restart_ms


async def _ask(client: Client, node_id: NodeId) -> Tried | MeshswarmError:
    try:
        reply = await (await client.reach(node_id)).call(METHOD, timeout_s=CALL_S)
    except MeshswarmError as error:
        return error
    tried: Tried = codec.structure(reply.body, Tried, lenient=True)
    return tried


def judge(
    view: View,
    nodes: Sequence[Node],
    own: Collection[str],
    answers: Answers,
    crossed: Collection[Pair],
    in_full: Collection[Pair] = (),
) -> OverlayResult:
    """Judge each pair of the nodes that has one of the nodes `own`. Pure.

    `crossed` has the pairs between which a ping was answered, and `in_full` those between which a
    ping of full size was answered.
    """
    overlay = Overlay(view)
    if len(nodes) < 2:
        obstacles = ((node.name, overlay.obstacle(node)) for node in nodes)
        return OverlayResult(
            warnings=[f"{name} has no overlay: {why}" for name, why in obstacles if why]
        )
    if said := [f"{node.name}: {why}" for node in nodes if (why := overlay.refusal(node))]:
        return OverlayResult(failures=said[:MOST_NAMED], advice=_ENCRYPT)
    ready, warnings, failures = [], [], []
    for node in nodes:
        answer = answers.get(node.id)
        if isinstance(answer, Tried):
            ready.append(node)
        elif isinstance(answer, NotFound):  # a manager or the node does not know the method
            why = "that needs a later release on all nodes (`meshswarm cluster upgrade`)"
            warnings.append(f"the overlay was not tried on {node.name}: {why}")
        elif answer is not None:
            failures.append(f"{node.name} cannot be asked to try it: {answer.message}")
        else:
            (failures if node.name in own else warnings).append(_left_out(node, overlay))
    pairs = [(a, b) for a, b in combinations(ready, 2) if a.name in own or b.name in own]
    silent = [(a, b) for a, b in pairs if frozenset({a.id, b.id}) not in crossed]
    failures += _about_silence(silent, answers)
    if failures or not pairs:
        return OverlayResult(warnings=warnings, failures=failures)
    if lost := list(_about_large_pings(pairs, answers, in_full)):
        return OverlayResult(warnings=warnings, failures=lost[:MOST_NAMED], advice=_LOWER_MTU)
    warnings += _about_networks(view, [node for node in ready if node.name in own])
    if plain := [node.name for node in ready if not node.description.wire.public_key]:
        names = listed(plain, most=MOST_NAMED)
        warnings.append(f"the traffic of tasks to and from {names} is plain text: {ENCRYPTING}")
    return OverlayResult(summary=_summary(ready, own, pairs), warnings=warnings)


def _left_out(node: Node, overlay: Overlay) -> str:
    if node.is_wired or node.state is NodeState.DOWN:
        return f"{node.name} is away, so the overlay was not tried with it"
    why = overlay.obstacle(node) or "`meshswarm node ls` may say why"
    return f"{node.name} is not in the overlay: {why}"


def _is_encrypted(pair: tuple[Node, Node]) -> bool:
    return all(node.description.wire.public_key for node in pair)


def _ends(pair: tuple[Node, Node]) -> str:
    return " and ".join(f"{node.name} ({node.description.wire.address})" for node in pair)


def _about_large_pings(
    pairs: Sequence[tuple[Node, Node]], answers: Answers, in_full: Collection[Pair]
) -> Iterator[str]:
    """Yield the pairs between which pings of full size were sent, and none was answered."""
    senders = {key for key, x in answers.items() if isinstance(x, Tried) and x.in_full is not None}
    for a, b in pairs:
        if (ids := frozenset({a.id, b.id})) & senders and ids not in in_full:
            yield f"small pings are answered between {_ends((a, b))}, but large ones are lost"


def _about_networks(view: View, nodes: Sequence[Node]) -> Iterator[str]:
    """Yield the nodes with a smaller MTU than a network, which keeps the MTU of its creation."""
    for node in nodes:
        mtu = node.description.wire.mtu
        if larger := sorted(
            network.name for network in view.networks.values() if network.mtu > mtu
        ):
            yield (
                f"{node.name} carries packets of only {mtu} bytes, so larger ones may be lost in "
                f"{listed(larger, most=MOST_NAMED)}: a network gets the smaller MTU once its "
                "stacks are removed with `meshswarm down` and deployed again"
            )


def _about_silence(silent: Sequence[tuple[Node, Node]], answers: Answers) -> Iterator[str]:
    """Yield the pairs without an answer, and then the problems of their nodes."""
    for pair in silent[:MOST_NAMED]:
        port = f"{TUNNEL_PORT} (WireGuard)" if _is_encrypted(pair) else f"{VXLAN_PORT} (VXLAN)"
        yield f"no ping is answered between {_ends(pair)} on UDP {port}"
    if len(silent) > MOST_NAMED:
        yield f"{len(silent)} pairs get no answer in all"
    for node_id, name in {node.id: node.name for pair in silent for node in pair}.items():
        if isinstance(answer := answers[node_id], Tried):
            yield from (f"{name}: {problem}" for problem in answer.problems)


def _summary(
    ready: Sequence[Node], own: Collection[str], pairs: Sequence[tuple[Node, Node]]
) -> str:
    new = listed([node.name for node in ready if node.name in own], most=MOST_NAMED)
    others = listed([node.name for node in ready if node.name not in own], most=MOST_NAMED)
    where = f"from {new} to {others}" if others else f"between {new}"
    encrypted = [_is_encrypted(pair) for pair in pairs]
    if all(encrypted):
        return f"The overlay works {where}, and is encrypted."
    how = "only partly" if any(encrypted) else "not"
    return f"The overlay works {where}, but is {how} encrypted."
