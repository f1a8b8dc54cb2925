"""Run `acme_program`. In its own process it costs a manager neither memory nor time."""

import sys
from collections.abc import Mapping

from attrs import field, frozen

from meshswarm.cluster.outbound.command import output_of
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.model.entry import EntrySettings

ORDER_S = 900.0
"""How long an order may take, with its DNS commands."""

CLEAN_UP_S = 2.0
"""How long an interrupted order has to remove its DNS record."""


@frozen(kw_only=True)
class Order:
    """The input of the program. Without a name and chains, it only makes an account's key."""

    name: str = ""
    settings: EntrySettings = EntrySettings()
    uses_dns: bool = False
    account_key: bytes = field(default=b"", repr=False)
    dns_token: bytes = field(default=b"", repr=False)
    chains: Mapping[str, str] = field(factory=dict, repr=False)
    """Certificates by name. The program only asks the authority which of them to renew now."""


@frozen(kw_only=True)
class Result:
    """The output of the program: a key with its thumbprint or chain, or else an error."""

    key: bytes = field(default=b"", repr=False)
    thumbprint: str = ""
    chain: str = ""
    not_before_ms: int = 0
    not_after_ms: int = 0
    error: str = ""
    retry_at_ms: int = 0
    to_renew: tuple[str, ...] = ()


async def carry_out(order: Order) -> Result:
    """Carry out an order. Every failure is a result."""
    command = (sys.executable, "-P", "-m", "meshswarm.features.entry.leader.acme_program")
    try:
        output = await output_of(command, codec.encode(order), ORDER_S, CLEAN_UP_S)
    except MeshswarmError as error:
        return Result(error=f"the order failed: {error.message}")
    return codec.decode(output, Result)
