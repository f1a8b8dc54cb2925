"""Read published ports: short strings (`8080-8081:80-81/udp`) and long mappings."""

import ipaddress
import re
from collections.abc import Container, Iterable, Iterator, Mapping

from attrs import evolve

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, section, text, whole
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.compose.source.yaml_source import Scalar
from meshswarm.model.network import NetworkMode, Port, Protocol
from meshswarm.model.service import RuntimeKind, TaskSpec

MAX_PORTS = 1000
"""The largest number of ports of one service, counting each port of a range."""

PROTOCOLS = {protocol.value: protocol for protocol in Protocol}

_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_PORT_OF_RANGE = "of this range, only the first port is published"


HOST, INGRESS = "host", "ingress"

Written = Mapping[Port, Cursor]
"""Ports whose mode is not settled yet, each with its place in the file."""


def ports(cursor: Cursor) -> Written:
    """Read all ports of the list, each once. Ranges become single ports."""
    found: dict[Port, Cursor] = {}
    taken: set[tuple[str, int, Protocol]] = set()
    for item in cursor.items():
        for port in applied(_long if item.is_mapping else _short, item) or ():
            place = (port.host_ip, port.published, port.protocol)
            if port not in found and port.published and place in taken:
                item.cannot_run(f"publishes {port.published}/{port.protocol.value} twice")
            taken.add(place)
            found[port] = item
    if len(found) > MAX_PORTS:
        cursor.cannot_run(f"publishes {len(found)} ports; a service may have {MAX_PORTS}")
        return {}
    return found


def with_ports(service: Section, task: TaskSpec) -> TaskSpec:
    """Return the task with the service's published ports and port variables."""
    written: Written = service.get("ports", {})
    if written and service.get("network_mode") in (NetworkMode.HOST, NetworkMode.NONE):
        service.at("ports").warn("nothing is published with this `network_mode`")
        written = {}
    found: dict[Port, None] = {}
    bound = bound_to_addresses(written)
    for port, item in written.items():
        wanted = _mode_of(item)
        try:
            settled = in_mode(port, wanted, task.runtime, bound)
        except Unfit as error:
            service.at("ports").refuse(error)
            continue
        if wanted == INGRESS and not settled.is_ingress:
            item.warn(f"only the nodes of the tasks publish this port: {why_not_ingress(settled)}")
        found[settled] = None
    task = evolve(task, ports=tuple(found))
    own: Section | None = service.get("x-meshswarm")
    if own is not None and own.get("port_variables"):
        task = evolve(task, port_variables=own.get("port_variables"))
        for fault in variable_faults(task):
            own.at("port_variables").fault(fault)
    return task


def bound_to_addresses(all_ports: Iterable[Port]) -> set[tuple[int, Protocol]]:
    """Return the ports that are published on one address. No node can open them on all others."""
    return {(port.published, port.protocol) for port in all_ports if not port.can_be_ingress}


def in_mode(
    port: Port, wanted: str, runtime: RuntimeKind, bound: Container[tuple[int, Protocol]]
) -> Port:
    """Return the port on every node, unless `wanted` is `host` or the port cannot be there.

    `bound` is the result of `bound_to_addresses` for the service's ports.

    :raises Unfit: if a plain process cannot have the port.
    """
    is_process = runtime is RuntimeKind.PROCESS
    if is_process:
        port = evolve(port, published=port.published or port.target)
    if wanted != HOST and port.can_be_ingress and (port.published, port.protocol) not in bound:
        return evolve(port, is_ingress=True)
    if is_process and (port.published != port.target or port.host_ip):
        raise Unfit(
            f"a process opens its ports itself: write {port.target}, without address or mapping; "
            "only a TCP or UDP port on every node can have another number"
        )
    return port


def why_not_ingress(port: Port) -> str:
    """Return why `in_mode` has not put this port on every node."""
    if port.protocol is Protocol.SCTP:
        return "ingress needs TCP or UDP"
    if not port.published:
        return "ingress needs a fixed `published` port"
    return "ingress does not go with a `host_ip` for the same port"


def variables(cursor: Cursor) -> dict[str, int]:
    """Read the names of variables, each with a port."""
    found: dict[str, int] = {}
    for name, place in (cursor.entries(named=True) or {}).items():
        if not _VARIABLE.fullmatch(name):
            place.fault("is not a valid name for a variable: use letters, digits and _")
        elif (target := applied(whole(1, 65535), place)) is not None:
            found[name] = target
    return found


def variable_faults(task: TaskSpec) -> Iterator[str]:
    """Yield a message for each fault in the port variables of a task that has some."""
    if task.runtime is not RuntimeKind.PROCESS:
        yield "is for `runtime: process`; each container has its own ports, so remove it"
        return
    for name, target in task.port_variables.items():
        if {port.is_ingress for port in task.ports if port.target == target} != {True}:
            yield (
                f"{name:.80} must name the target of a port on every node: "
                f"write {target} under `ports`, without `mode: host`"
            )


def _mode_of(item: Cursor) -> str:
    """Return the `mode` that is written for the port; empty if there is none."""
    place = (item.entries() or {}).get("mode") if item.is_mapping else None
    return str(place.node.value) if place and isinstance(place.node, Scalar) else ""


def short(text: str) -> tuple[Port, ...]:
    """Return the ports in `[[IP:][PUBLISHED]:]TARGET[/PROTOCOL]`. Each number may be a range.

    Of a range for one port of the container, the first port is published. Compose takes a free one,
    so that several replicas fit on a host. Here replicas share the port.
    """
    numbers, _, word = text.partition("/")
    protocol = PROTOCOLS.get(word.lower() or "tcp")
    if protocol is None:
        raise Unfit(f"`{word:.20}` is not a protocol; write tcp, udp or sctp")
    *ip, outside, inside = ("", "", *numbers.split(":"))
    targets = _range(inside, "the port of the container", 1)
    published = _range(outside, "the published port", 0) if outside else None
    if published is not None and len(published) != len(targets):
        if len(targets) > 1:
            raise Unfit(f"`{text:.80}` has {len(published)} ports outside, {len(targets)} inside")
        published = published[:1]
    host_ip = address(":".join(ip[2:]) if len(ip) > 2 else "")
    return tuple(
        Port(
            target=target,
            published=0 if published is None else published[index],
            protocol=protocol,
            host_ip=host_ip,
        )
        for index, target in enumerate(targets)
    )


def address(text: str) -> str:
    """Return an IP address in its usual form, without brackets. "" stays ""."""
    if not text:
        return ""
    try:
        return str(ipaddress.ip_address(text.removeprefix("[").removesuffix("]")))
    except ValueError:
        raise Unfit(f"`{text:.60}` is not an IP address") from None


def published(cursor: Cursor) -> int:
    """Read the published port of the long form: a number from 0, quoted or not."""
    value = cursor.scalar()
    if not isinstance(value, int | str) or isinstance(value, bool):
        raise Unfit(f"must be a port, not {cursor.kind}")
    try:
        numbers = _range(str(value), "the published port", 0)
    except Unfit as error:
        raise NotRunnable(str(error)) from None
    if len(numbers) > 1:
        cursor.warn(_PORT_OF_RANGE)
    return numbers[0]


def mode(cursor: Cursor) -> str:
    """Read `host` (on the nodes that run the service) or `ingress` (on every node)."""
    given = text(cursor)
    if given not in (HOST, INGRESS):
        raise NotRunnable(f"must be host or ingress, not `{given:.40}`")
    return given


def host_ip(cursor: Cursor) -> str:
    """Read the node's address on which the port is published."""
    if text(cursor) == "":
        cursor.not_in_compose("is empty: remove it, or write 0.0.0.0 for every address")
    return address(text(cursor))


def _short(cursor: Cursor) -> tuple[Port, ...]:
    value = cursor.scalar()
    if isinstance(value, bool) or not isinstance(value, int | str):
        raise Unfit(f"must be a port, not {cursor.kind}")
    found = short(str(value))
    if len(found) == 1 and "-" in str(value):
        cursor.warn(_PORT_OF_RANGE)
    return found


def _long(cursor: Cursor) -> tuple[Port, ...]:
    long: Section | None = section(cursor)
    if long is None or "target" not in long.places:
        raise Unfit("needs a `target`, the port of the container")
    if "target" not in long.values:
        return ()
    return (
        Port(
            target=long.get("target"),
            published=long.get("published", 0),
            protocol=long.get("protocol", Protocol.TCP),
            host_ip=long.get("host_ip", ""),
        ),
    )


def _range(text: str, what: str, low: int) -> range:
    found = _RANGE.fullmatch(text)
    if found is None:
        raise Unfit(f"{what} must be a number or a range, not `{text:.40}`")
    first, last = int(found[1]), int(found[2] or found[1])
    if not low <= first <= last <= 65535:
        raise Unfit(f"{what} must be from {low} to 65535, and a range must rise; not `{text}`")
    if last - first >= MAX_PORTS:
        raise NotRunnable(f"`{text}` has {last - first + 1} ports; a service may have {MAX_PORTS}")
    return range(first, last + 1)
