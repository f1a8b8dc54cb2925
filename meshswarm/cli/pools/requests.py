"""Read the request that the leader writes to a provider."""

import json
import re
from collections.abc import Collection
from typing import Protocol

from attrs import field, frozen

from meshswarm.errors import Invalid

MAX_REQUEST_BYTES = 1 << 20

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
"""Names become parts of paths, labels and arguments."""


@frozen(kw_only=True)
class Request:
    """The parts of a request that meshswarm's own providers use."""

    cluster: str
    pool: str
    node: str
    token: str = field(repr=False)
    runtimes: tuple[str, ...]


class Hosts(Protocol):
    """A provider. Each call may be repeated, and touches only the hosts of the request's pool."""

    def add(self, request: Request) -> None:
        """Start a host that joins under the request's name, unless it exists."""

    def remove(self, request: Request) -> None:
        """Delete the host, if it exists."""

    def names(self, request: Request) -> Collection[str]:
        """Return the names of the pool's hosts."""


def request_in(data: bytes, verb: str) -> Request:
    """Return the request for this verb. Raises `Invalid`."""
    try:
        fields = json.loads(data)
    except (ValueError, RecursionError):
        fields = None
    if not isinstance(fields, dict):
        raise Invalid(
            "a provider needs a JSON request on stdin; see `meshswarm help node-autoscale`"
        )
    for key in ("cluster", "pool") if verb == "list" else ("cluster", "pool", "node"):
        if not isinstance(fields.get(key), str) or not _NAME.fullmatch(fields[key]):
            raise Invalid(f"the request's `{key}` is missing, or is not a valid name")
    token, runtimes = fields.get("token", ""), fields.get("runtimes", [])
    if verb == "add" and not (token and isinstance(token, str) and token.isprintable()):
        raise Invalid("the request has no `token`")
    if not isinstance(runtimes, list) or any(one not in ("docker", "process") for one in runtimes):
        raise Invalid("the request's `runtimes` must be a list of `docker` and `process`")
    return Request(
        cluster=fields["cluster"],
        pool=fields["pool"],
        node=fields.get("node", ""),
        token=token,
        runtimes=tuple(runtimes),
    )
