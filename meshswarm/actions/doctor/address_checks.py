"""Judge names, addresses and ports of managers, as one host sees them. Pure."""

from collections.abc import Iterable, Iterator
from ipaddress import ip_address

from meshswarm.actions.doctor.finding import Finding, error, ok, warning
from meshswarm.actions.doctor.host_facts import HostFacts, NoAnswer, PeerFacts

SLOW_NAME_S = 1.0
"""A name that takes longer to resolve points to a silent name server."""

HOSTS_LOOPBACK = "127.0.1.1"
"""The address that Debian and Ubuntu give to a host's own name in /etc/hosts."""


def check_peers(facts: HostFacts) -> Iterator[Finding]:
    """Judge the addresses of the managers, the node's own included."""
    known = [peer for peer in facts.peers.values() if isinstance(peer, PeerFacts)]
    is_test = are_all_loopback(known)
    well = []
    for label, peer in facts.peers.items():
        if isinstance(peer, NoAnswer):
            name = label.partition(" ")[0]
            yield _silent_name(
                f"the name of {name} did not resolve within {peer.after_s:g} s", label
            )
            continue
        found = [*_check_name(peer), *_check_loopback(peer, is_test, facts.own_address)]
        found += [] if found else _check_connection(peer)
        yield from found
        if not found:
            well.append(peer.name)
    if well:
        yield ok("addresses", f"{', '.join(well)} can be reached")


def are_all_loopback(peers: Iterable[PeerFacts]) -> bool:
    """Return whether all managers are on this host, as in a test cluster."""
    return all(peer.resolved and is_loopback(peer.resolved[0]) for peer in peers)


def is_loopback(address: str) -> bool:
    """Return whether a numeric address means the host itself."""
    return ip_address(address.partition("%")[0]).is_loopback


def means_itself(address: str) -> bool:
    """Return whether the address means the machine that uses it, as 127.0.0.1 does."""
    host = _host(address)
    try:
        return is_loopback(host)
    except ValueError:
        return host == "localhost"


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _silent_name(what: str, where: str) -> Finding:
    hint = "`resolvectl status` shows the name servers; names in /etc/hosts need none"
    return error("names", what, where, hint)


def _check_name(peer: PeerFacts) -> Iterator[Finding]:
    host = _host(peer.address)
    if peer.resolve_problem:
        what = f"the name {host} of {peer.name} does not resolve: {peer.resolve_problem}"
        yield error("names", what, hint=f"echo 'ADDRESS {host}' >> /etc/hosts")
    elif peer.resolve_s > SLOW_NAME_S:
        what = f"the name {host} of {peer.name} took {peer.resolve_s:.1f} s to resolve"
        yield warning("names", what, hint="`resolvectl status` shows the name servers")


def _check_loopback(peer: PeerFacts, is_test: bool, own: str | None) -> Iterator[Finding]:
    """Judge an address that means another host wherever it is used."""
    if is_test or not peer.resolved or not is_loopback(peer.resolved[0]):
        return
    host, numeric = _host(peer.address), peer.resolved[0]
    if host == numeric:
        port, better = peer.address.rpartition(":")[2], own if peer.is_own and own else "ADDRESS"
        what = f"{peer.name} has the address {host}, which means another host on each node"
        hint = f'set address = "{better}:{port}" for {peer.name} under [[peers]] on every node'
        yield error("addresses", what, hint=hint)
    elif peer.is_own:
        what = f"the name {host} of this node means {numeric} here, and other hosts may copy that"
        hint = f"`grep {host} /etc/hosts` shows the line"
        if numeric == HOSTS_LOOPBACK and own is not None:
            hint = f"sed -i 's/^127\\.0\\.1\\.1/{own}/' /etc/hosts"
        yield warning("names", what, hint=hint)
    else:
        what = f"the name {host} of {peer.name} means this host ({numeric})"
        yield error("names", what, hint=f"sed -i 's/\\b{host}\\b//' /etc/hosts")


def _check_connection(peer: PeerFacts) -> Iterator[Finding]:
    """Judge whether the manager's port answers. Our own port is judged by who listens on it."""
    if peer.is_own or not peer.connect_problem:
        return
    port = peer.address.rpartition(":")[2]
    what = f"{peer.name} does not answer at {peer.address}: {peer.connect_problem}"
    if peer.was_refused:
        yield error("ports", what, peer.name, "systemctl enable --now meshswarm")
    else:
        yield error("ports", what, peer.name, f"ufw allow {port}/tcp")
