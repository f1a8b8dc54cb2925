"""Decide which addresses the DNS records of the entry's domains should have.

*Invariant:* The records of a name change only if all of its addresses belong to nodes. A name gets
no type of record that it lacks, and never loses the last record of a type.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_interface, ip_network

from attrs import frozen

from meshswarm.entry.services import hosts_of, served_labels
from meshswarm.features.entry.decide.address import interfaces_of, obstacle_of
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY, DnsSettings, DomainRecords, EntrySettings
from meshswarm.model.network import Protocol
from meshswarm.model.node import Node, NodeState
from meshswarm.store.view import View

LABEL = "public-address"
"""The label of a node whose addresses for DNS are not those of its interfaces."""

GRACE_MS, STEADY_MS = 10_000, 120_000
"""How long a running node keeps its record without serving; how long it must serve to get one."""

MAX_ALIASES = 8

CHALLENGE = "_acme-challenge."

_PRIVATE = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "127.0.0.0/8")
_PRIVATE_NETWORKS = tuple(map(ip_network, (*_PRIVATE, "169.254.0.0/16", "fc00::/6", "::1/128")))

Records = Mapping[str, Mapping[str, tuple[str, ...]]]
"""The values of all records of the zones, by name and type. No name ends with a dot."""

History = Mapping[NodeId, tuple[bool, int]]
"""Whether each node can serve, and the time at which that last changed; 0 if that is unknown."""


@frozen(kw_only=True)
class DnsTarget:
    """A node at which clients can reach the entry, whether or not it can serve at present."""

    addresses: tuple[str, ...]
    """The preferred address of each kind comes first."""
    keeps: bool
    """Whether it keeps a record that it has."""
    is_fit: bool
    """Whether it can serve now."""
    is_steady: bool
    """Whether it has been fit for `STEADY_MS`."""


@frozen(kw_only=True)
class DnsGoal:
    """All that the records depend on, apart from their present values."""

    dns: DnsSettings
    domains: tuple[str, ...]
    targets: tuple[DnsTarget, ...]
    own: frozenset[str]
    """The addresses of all nodes."""
    mesh_names: frozenset[str]
    """The host names by which the nodes find each other. Their records must stay."""


def observed(view: View, before: History, now_ms: int) -> History:
    """Return `before`, brought up to date."""
    settings, after = view.http_entries[ENTRY].settings, {}
    for node in view.nodes.values():
        serves = _can_serve(node, settings)
        served, since_ms = before.get(node.id, (serves, now_ms if before else 0))
        after[node.id] = serves, since_ms if serves == served else now_ms
    return after


def goal_of(view: View, dns: DnsSettings, history: History | None, now_ms: int) -> DnsGoal:
    """Return the goal. Without a history, as in a preview, only the nodes' present state counts."""
    settings, service = view.http_entries[ENTRY].settings, view.service_named(ENTRY)
    running = (
        {task.node_id for task in view.tasks_of(service.id) if task.is_live} if service else ()
    )
    specs = (other.spec for other in view.services.values() if service)
    domains = {host for spec in specs for host in hosts_of(served_labels(spec))}
    if service and settings.dashboard:
        domains.add(settings.dashboard)
    nodes, targets = view.sorted_nodes(), []
    for node in (node for node in nodes if node.is_wired or node.id in running):
        serves, since_ms = history[node.id] if history else (_can_serve(node, settings), 0)
        is_gone = node.state is NodeState.DOWN or node.is_shutting_down
        is_fit = serves and node.state is NodeState.READY
        target = DnsTarget(
            addresses=tuple(_labelled(node) if LABEL in node.labels else _found(node, settings)),
            keeps=serves or (not is_gone and now_ms - since_ms < GRACE_MS),
            is_fit=is_fit,
            is_steady=is_fit and now_ms - since_ms >= STEADY_MS,
        )
        targets.append(target)
    return DnsGoal(
        dns=dns,
        domains=tuple(sorted(domains)),
        targets=tuple(targets),
        own=frozenset(x for node in nodes for x in (*_labelled(node), *_found(node, settings))),
        mesh_names=frozenset(node.address.rpartition(":")[0].lower().rstrip(".") for node in nodes),
    )


def _can_serve(node: Node, settings: EntrySettings) -> bool:
    ports, wire = (settings.http_port, settings.https_port), node.description.wire
    return not (obstacle_of(node) or any(wire.port_problem(port, Protocol.TCP) for port in ports))


def _labelled(node: Node) -> Iterator[str]:
    for text in node.labels.get(LABEL, "").split(","):
        with suppress(ValueError):  # such as `none`
            yield str(ip_address(text.strip()))


def _found(node: Node, settings: EntrySettings) -> list[str]:
    """Return the node's address in the cluster, and the public ones of its host. Other private
    addresses may be those of bridges, and a cloud's floating address is on every host."""
    more = (str(ip_interface(interface).ip) for interface in interfaces_of(node))
    found = (node.description.wire.address, *(address for address in more if not _kind(address)[1]))
    return [address for address in found if address and address != settings.address]


def _kind(address: str) -> tuple[int, bool]:
    """Return the version of IP, and whether the address is private."""
    parsed = ip_address(address)
    return parsed.version, any(parsed in network for network in _PRIVATE_NETWORKS)


def owner_of(name: str, records: Records) -> str:
    """Return the name whose records answer for `name`: itself, or a wildcard (RFC 4592)."""
    names = [f".{record}" for record in records if not record.startswith(CHALLENGE)]  # short-lived
    closest = name
    while closest and not any(other.endswith(f".{closest}") for other in names):
        closest = closest.partition(".")[2]
    return f"*.{closest}" if closest != name and f"*.{closest}" in records else name


def hidden_by(name: str, wildcard: str) -> Iterator[str]:
    """Yield the names for which the wildcard no longer answers once `name` has a record."""
    while (name := name.partition(".")[2]) and name.endswith(wildcard.removeprefix("*")):
        yield from (name, f"*.{name}")


def delegation_of(name: str, records: Records, zone: str) -> str:
    """Return the name at or above `name` that the zone leaves to other name servers; or ""."""
    while name.endswith(f".{zone}"):
        if "NS" in records.get(name, ()):
            return name
        name = name.partition(".")[2]
    return ""


def aliases_of(name: str, records: Records) -> Iterator[str]:
    """Yield the name, and the target of each CNAME on the way to its records."""
    for _ in range(MAX_ALIASES):
        yield name
        owner = name if name in records else owner_of(name, records)
        if not (alias := records.get(owner, {}).get("CNAME")):
            return
        name = alias[0]


def judged(name: str, records: Records, goal: DnsGoal, former: Collection[str]) -> DomainRecords:
    """Return what the domain has and should have. `former` are earlier addresses of nodes."""
    *_, last = aliases_of(name, records)
    owner = owner_of(last, records)
    sets = [values for kind in ("A", "AAAA") if (values := records.get(owner, {}).get(kind))]
    present = tuple(sorted(value for values in sets for value in values))
    foreign = [address for address in present if address not in goal.own and address not in former]
    exchanges = (value for kinds in records.values() for value in kinds.get("MX", ()))
    delegated = delegation_of(last, records, goal.dns.zone_of(last))
    obstacles = {
        "it is in none of the provider's zones": not goal.dns.zone_of(name),
        f"an NS record leaves {delegated} to other name servers": delegated,
        # The target may be the name of one server, which must go on leading there.
        f"it is a CNAME for {last}, and no route uses that name": last not in goal.domains,
        "it has no A or AAAA record; add one that leads to any server": not present,
        f"nodes find each other by {owner}": owner in _owners(goal.mesh_names, records),
        f"{', '.join(foreign)} is not a server's address; if it is, set the label {LABEL}": foreign,
        f"an MX record sends mail to {owner}; give the mail server a name of its own": (
            owner in _owners(exchanges, records)
        ),
    }
    wanted, obstacle = present, next((why for why, holds in obstacles.items() if holds), "")
    if not obstacle:
        wanted = tuple(sorted(x for values in sets for x in _wanted(values, goal.targets)))
        lone = (
            address
            for address in wanted
            if not _candidates((address,), goal.targets).keys() - {address}
        )
        obstacle = next((f"no other node can replace {address}" for address in lone), "")
    if not obstacle and owner != last and CHALLENGE + last in records:
        obstacle = f"the record {CHALLENGE}{last} hides it from {owner}; give it its own record"
    record = owner if present else ""
    return DomainRecords(
        name=name, record=record, addresses=present, wanted=wanted, obstacle=obstacle
    )


def _owners(names: Iterable[str], records: Records) -> set[str]:
    return {owner_of(alias, records) for name in names for alias in aliases_of(name, records)}


def _candidates(
    present: Collection[str], targets: Collection[DnsTarget]
) -> dict[str, list[DnsTarget]]:
    """Return one address of each node that is of the same kind as the present ones. If some of
    those are public, only public ones count."""
    kind, found = min(map(_kind, present)), dict[str, list[DnsTarget]]()
    for target in targets:
        if fitting := [address for address in target.addresses if _kind(address) == kind]:
            found.setdefault(min(fitting, key=lambda address: address not in present), []).append(
                target
            )
    return found


def _wanted(present: Collection[str], targets: Collection[DnsTarget]) -> Collection[str]:
    """Return the addresses for one type of record, which a second look would leave alone.

    A node may prefer an address that it shares, once that is present. Later rounds only remove
    addresses, so the recursion ends.
    """
    pairs = [(x, target) for x, some in _candidates(present, targets).items() for target in some]
    good = {x for x, target in pairs if target.is_steady or (target.keeps and x in present)}
    wanted = good or {x for x, target in pairs if target.is_fit} or set(present)
    return wanted if wanted == set(present) else _wanted(wanted, targets)
