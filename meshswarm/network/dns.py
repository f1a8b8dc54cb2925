"""Decide how to answer a task's DNS query (RFC 1035; EDNS: RFC 6891).

The source address says which task asks, and so which networks it may see. All records have a TTL of
0, so a change shows with the next query.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, ip_address

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rrset
from attrs import frozen
from dns.ipv4 import inet_aton
from dns.rdata import GenericRdata
from dns.rdataclass import IN
from dns.rdatatype import RdataType

from meshswarm.model.entry import ENTRY
from meshswarm.network.served import Asker, Served

HEADER_BYTES = 12
RECORD_BYTES = 16
"""The size of an address record whose name points to the question."""

MAX_QUERY_BYTES = 4_096
PLAIN_BYTES, EDNS_BYTES, TCP_BYTES = 512, 1_232, 65_535
"""The largest answers. 1,232 bytes fit into one packet on every network."""

MAX_NAME_SERVERS = 3
"""How many other servers are asked for one name, as in resolv.conf(5)."""

REVERSE = ".in-addr.arpa"

Shuffle = Callable[[list[str]], None]

_subnet = lru_cache(maxsize=4_096)(IPv4Network)


@frozen
class Reply:
    """An answer for the asker."""

    data: bytes
    is_early: bool = False
    """Whether the answer should wait until the node has seen the asker's container."""


@frozen
class Relay:
    """The decision to pass the query to other servers."""

    name_servers: tuple[str, ...]
    """Empty for the servers of the host."""
    failure: bytes
    """The answer if no server gives one."""


@frozen
class AskEngine:
    """The decision to ask the engine's resolver in the container with this address."""

    container: str
    unknown: bytes
    """The answer if the engine does not know the name either."""
    failure: bytes
    """The answer if the engine gives none."""


Decision = Reply | Relay | AskEngine


def asker_at(served: Served, source: str) -> Asker | None:
    """Return the asker with this IPv4 address; None if the address is in no zone."""
    if asker := served.askers.get(source):
        return asker
    if (network := _network_of(served, source)) is None:
        return None
    return Asker(addresses={network: source}, is_balanced=False, has_local_names=True)


def answer(
    served: Served, source: str, data: bytes, *, is_tcp: bool, shuffle: Shuffle
) -> Decision | None:
    """Decide what to do with any bytes from the address `source`. None means silence."""
    asker = asker_at(served, source)
    if asker is None or len(data) < HEADER_BYTES or _flags(data) & dns.flags.QR:
        return None
    if dns.opcode.from_flags(_flags(data)) != dns.opcode.QUERY:
        return Reply(_bare(data, dns.rcode.NOTIMP))
    query = _query_of(data)
    if query is None:
        return Reply(_bare(data, dns.rcode.FORMERR))
    if query.edns > 0:
        return Reply(_response(query, dns.rcode.BADVERS))
    question = query.question[0]
    if question.rdclass != IN:
        return Reply(_response(query, dns.rcode.REFUSED))
    name = question.name.to_text(omit_final_dot=True).lower()
    if found := _look_up(served, asker, name):
        if question.rdtype not in (RdataType.A, RdataType.ANY):
            return Reply(_response(query))
        addresses, is_virtual = found
        shuffled = list(addresses)
        shuffle(shuffled)
        return Reply(_with_addresses(query, shuffled, is_tcp), is_virtual and asker.is_waiting)
    return _answer_other(served, asker, query, name)


def _answer_other(served: Served, asker: Asker, query: dns.message.Message, name: str) -> Decision:
    """Answer for a name that no service or task has."""
    address = _reversed_address(name)
    if address and (network := _network_of(served, address)) is not None:
        pointers = served.zones[network].pointers if network in asker.addresses else {}
        if address in pointers or asker.outpost is None:
            return Reply(_with_pointer(query, pointers.get(address)))
    zones = [served.zones.get(network) for network in asker.addresses]
    is_open = asker.is_open or not all(zone is not None and zone.internal for zone in zones)
    servers = _addresses_among(asker.name_servers)
    if is_open and "." in name:
        return Relay(servers, _response(query, dns.rcode.SERVFAIL))
    unknown = _response(query, dns.rcode.NXDOMAIN)  # after SERVFAIL, musl waits 5 s
    if is_open and servers:
        return Relay(servers, unknown)
    if asker.outpost is not None:
        return AskEngine(asker.first_address, unknown, _response(query, dns.rcode.SERVFAIL))
    if asker.has_local_names and not is_open:  # musl would believe us, and not wait for the engine
        return Reply(_response(query, dns.rcode.SERVFAIL), asker.is_waiting)
    return Reply(unknown, asker.is_waiting and (asker.has_local_names or not is_open))


def _look_up(served: Served, asker: Asker, name: str) -> tuple[tuple[str, ...], bool] | None:
    """Return the addresses of a name, and whether they are virtual; None for an unknown name."""
    for wanted, networks in _meanings(asker, name, served.own_names.get(asker.stack, ())):
        is_known = False
        for network, own in networks.items():
            zone = served.zones.get(network)
            if zone is None or (found := zone.names.get(wanted)) is None:
                continue
            if own in found.selves:
                return (own,), False
            if found.virtual and asker.is_balanced:
                return found.virtual, True
            if found.tasks:
                return found.tasks, False
            is_known = True
        if is_known:
            return (), False
    return None


def _meanings(
    asker: Asker, name: str, own_names: Sequence[str]
) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Yield the names to look for, each with the asker's addresses in the networks to look in.

    The asker's own stack comes first. As with Docker, `NAME.NETWORK` selects a network.
    """
    places = [(name, asker.addresses)]
    for network, own in asker.addresses.items():
        if name.endswith(ending := f".{network.lower()}"):
            places.append((name.removesuffix(ending), {network: own}))
    if asker.stack:
        yield from ((f"{wanted}.{asker.stack.lower()}", networks) for wanted, networks in places)
    replica = re.fullmatch(rf"(.+)\.\d+|{re.escape(asker.stack.lower())}-(.+)-\d+", name)
    is_own = {name.removeprefix("tasks."), *(replica.groups() if replica else ())} & {*own_names}
    for wanted, networks in places[1:] if is_own else places:
        is_apart = asker.stack and wanted != ENTRY  # in the entry's network, from other stacks
        yield wanted, {k: own for k, own in networks.items() if not (is_apart and k == ENTRY)}


def _network_of(served: Served, address: str) -> str | None:
    wanted = IPv4Address(address)
    return next((name for name, x in served.zones.items() if wanted in _subnet(x.subnet)), None)


def _reversed_address(name: str) -> str | None:
    """Return the address that a name in `in-addr.arpa` stands for."""
    if not name.endswith(REVERSE):
        return None
    try:
        return str(IPv4Address(".".join(reversed(name.removesuffix(REVERSE).split(".")))))
    except ValueError:
        return None


# --- messages -------------------------------------------------------------------------------------


def _flags(data: bytes) -> int:
    return int.from_bytes(data[2:4])


def _query_of(data: bytes) -> dns.message.Message | None:
    """Return the query; None if it is malformed, signed, or has not exactly one question."""
    if len(data) > MAX_QUERY_BYTES:
        return None
    try:
        query = dns.message.from_wire(data, ignore_trailing=True)
    except dns.exception.DNSException:
        return None
    return query if len(query.question) == 1 else None


def _bare(query: bytes, code: dns.rcode.Rcode) -> bytes:
    """Return an error that consists of a header, for a query that was not understood."""
    opcode = dns.opcode.to_flags(dns.opcode.from_flags(_flags(query)))
    flags = dns.flags.QR | opcode | _flags(query) & dns.flags.RD | code
    return (query[:2] + flags.to_bytes(2)).ljust(HEADER_BYTES, b"\0")


def _response(
    query: dns.message.Message,
    code: dns.rcode.Rcode = dns.rcode.NOERROR,
    records: Sequence[GenericRdata] = (),
    *,
    is_truncated: bool = False,
) -> bytes:
    response = dns.message.make_response(
        query, recursion_available=True, our_payload=EDNS_BYTES, pad=0
    )
    response.set_rcode(code)
    if code in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
        response.flags |= dns.flags.AA
    if is_truncated:
        response.flags |= dns.flags.TC
    if records:
        response.answer.append(dns.rrset.from_rdata_list(query.question[0].name, 0, records))
    return response.to_wire(max_size=TCP_BYTES, want_shuffle=False)


def _with_addresses(query: dns.message.Message, addresses: Sequence[str], is_tcp: bool) -> bytes:
    """Return an answer with as many addresses as fit. musl before 1.2.4 never retries over TCP."""
    limit = TCP_BYTES if is_tcp else max(PLAIN_BYTES, min(query.payload, EDNS_BYTES))
    fitting = 1 if len(addresses) == 1 else (limit - len(_response(query))) // RECORD_BYTES
    records = [GenericRdata(IN, RdataType.A, inet_aton(address)) for address in addresses[:fitting]]
    return _response(query, records=records, is_truncated=len(addresses) > fitting and not is_tcp)


def _with_pointer(query: dns.message.Message, name: str | None) -> bytes:
    if name is None:
        return _response(query, dns.rcode.NXDOMAIN)
    if query.question[0].rdtype not in (RdataType.PTR, RdataType.ANY):
        return _response(query)
    try:
        target = dns.name.Name([*name.encode().split(b"."), b""])
    except dns.exception.DNSException:  # a service's name may be longer than DNS allows
        return _response(query, dns.rcode.NXDOMAIN)
    return _response(query, records=[GenericRdata(IN, RdataType.PTR, target.to_digestable())])


# --- other servers --------------------------------------------------------------------------------


def is_answer_to(query: bytes, data: bytes) -> bool:
    """Return whether the bytes are a response with the id and the question of `query`."""
    try:
        asked = dns.message.from_wire(query, question_only=True)
        return asked.is_response(dns.message.from_wire(data, question_only=True))
    except dns.exception.DNSException:
        return False


def marked(query: bytes) -> bytes:
    """Return the query with a mark that tells it from a task's query with the same id and name.

    The mark is the flag RA. It has a meaning only in responses (RFC 1035 section 4.1.1), so clients
    do not set it and servers ignore it.
    """
    return query[:2] + (_flags(query) | dns.flags.RA).to_bytes(2) + query[4:]


def signature_of(query: bytes) -> bytes:
    """Return the id, the mark and the name of a query. An engine passes them on unchanged."""
    mark = (_flags(query) & dns.flags.RA).to_bytes(2)
    return query[:2] + mark + query[HEADER_BYTES:].partition(b"\0")[0]


def is_failure(response: bytes) -> bool:
    """Return whether another server might give a better response."""
    code = dns.rcode.from_flags(_flags(response), 0)
    return code in (dns.rcode.SERVFAIL, dns.rcode.NOTIMP, dns.rcode.REFUSED)


def name_servers_in(resolv_conf: str) -> tuple[str, ...]:
    """Return the servers that the text of a resolv.conf(5) names."""
    lines = (line.replace(";", "#").partition("#")[0].split() for line in resolv_conf.splitlines())
    return _addresses_among([x[1] for x in lines if len(x) > 1 and x[0] == "nameserver"])


def _addresses_among(texts: Sequence[str]) -> tuple[str, ...]:
    return tuple(filter(is_address, texts))[:MAX_NAME_SERVERS]


def is_address(text: str) -> bool:
    """Return whether the text is an IP address."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
