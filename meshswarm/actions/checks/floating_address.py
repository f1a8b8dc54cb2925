"""Refuse a floating address that would harm a host, or that no node could hold. Pure."""

from collections.abc import Iterator
from ipaddress import ip_address, ip_interface, ip_network

from meshswarm.errors import Invalid
from meshswarm.features.entry.decide.address import interfaces_of, nodes_for
from meshswarm.formats.wording import first_few
from meshswarm.model.entry import EntrySettings
from meshswarm.store.view import View

MOST_NAMED = 5

_FREE = "choose an address that no host has, and that DHCP does not give out"


def check_address(view: View, former: EntrySettings, settings: EntrySettings) -> None:
    """Raise `Invalid` if the settings bring an address that cannot float."""
    address, command = settings.address, settings.address_command
    if not address or (address, command) == (former.address, former.address_command):
        return
    for node in view.sorted_nodes():
        wire = node.description.wire
        # A cloud's floating address is set up on each host, so there it may be on an interface.
        more = () if command else (str(ip_interface(one).ip) for one in interfaces_of(node))
        if address in (wire.address, *node.description.addresses, *more):
            raise Invalid(f"{address} is an address of {node.name} itself", hint=_FREE)
        if wire.pool and ip_address(address) in ip_network(wire.pool):
            raise Invalid(f"{address} lies in the overlay's range {wire.pool}", hint=_FREE)
    if not nodes_for(view, settings):
        wired = (node for node in view.nodes.values() if node.description.wire.is_usable)
        known = {str(ip_interface(one).network) for node in wired for one in interfaces_of(node)}
        raise Invalid(
            f"{address} is not a host's address in the network of any node of the overlay",
            details=[f"their networks: {first_few(sorted(known), MOST_NAMED)}"] if known else [],
            hint="if a cloud or a router leads the address to a host, add --address-command",
        )


def address_warnings(view: View, settings: EntrySettings) -> Iterator[str]:
    """Yield a sentence if the address would not survive its host."""
    if settings.address and len(nodes := nodes_for(view, settings)) == 1:
        yield f"only {nodes[0].name} can hold {settings.address}, so no node can take it over"
