"""Ask a cluster's managers to let this host in."""

import asyncio
import logging
import math
import time
from pathlib import Path

from meshswarm import __version__
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.errors import NO_QUORUM, Denied, KeyRefused, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.model.roster import JOIN, JoinAnswer, JoinRequest
from meshswarm.pacing import wall_clock

log = logging.getLogger("meshswarm.joining")

CALL_S = 5.0
"""How long one manager may take to answer."""

PAUSE_S = 0.3

REFUSED_S = 3.0
"""How long to try again after the first refusal. A manager that has just started does not have the
token yet."""


def own_keys(file: Path) -> KeyPair:
    """Return the key pair in this file, or save a new one there.

    An attempt that failed leaves its key, so that a host which the cluster has let in already does
    not join twice.
    """
    if file.exists():
        return keys.load(file)
    pair = keys.generate()
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise MeshswarmError(
            f"cannot make the folder for the key: {error.strerror}",
            where=str(file.parent),
            hint="choose another place with --config",
        ) from error
    keys.save(pair, file)
    return pair


def ask_to_join(
    token: TokenContent,
    pair: KeyPair,
    name: str,
    address: str,
    patience_s: float,
    *,
    is_witness: bool = False,
) -> JoinAnswer:
    """Return the answer of the first manager that lets this host in.

    :raises MeshswarmError: the refusal, or `Unavailable` if no manager answers in time.
    """
    request = JoinRequest(
        token_id=token.id,
        secret=token.secret,
        name=name,
        address=address,
        is_witness=is_witness,
        version=__version__,
    )
    return asyncio.run(_ask(token, pair, request, patience_s))


async def _ask(
    token: TokenContent, pair: KeyPair, request: JoinRequest, patience_s: float
) -> JoinAnswer:
    incarnation = wall_clock.now_ms()
    deadline = time.monotonic() + patience_s
    refused_until = math.inf
    failure: MeshswarmError = Unavailable("no manager answers")
    # A manager that has just started refuses the key until it has the token.
    limits = MeshLimits(redial_s=PAUSE_S)
    asking = Endpoint(pair, name=request.name, incarnation=incarnation, limits=limits)
    async with asking.opened() as endpoint:
        while time.monotonic() < deadline:
            refusals: dict[Peer, KeyRefused] = {}  # a manager that lags lacks the token: ask all
            for manager in token.managers:
                try:
                    reply = await endpoint.link(manager).call(
                        Lane.CONTROL, JOIN, codec.unstructure(request), timeout_s=CALL_S
                    )
                    return codec.decode(b"".join(reply.payloads), JoinAnswer, lenient=True)
                except KeyRefused as error:
                    refused_until = min(refused_until, time.monotonic() + REFUSED_S)
                    if time.monotonic() >= refused_until:
                        refusals[manager] = error
                except Unavailable as error:
                    log.info("%s: %s", manager.address, error.message)
                    failure = failure if failure.hint == NO_QUORUM else error
            if refusals:
                manager, refusal = refusals.popitem()
                raise Denied(
                    f"{manager.address} lets no new hosts in: the token has expired, or was used "
                    "or revoked",
                    hint="`meshswarm cluster token create` prints a new one",
                ) from refusal
            await asyncio.sleep(PAUSE_S)
    if failure.hint == NO_QUORUM:
        raise Unavailable(
            f"the cluster cannot let a host in now: {failure.message}", hint=NO_QUORUM
        )
    named = ", ".join(manager.address or "" for manager in token.managers)
    raise Unavailable(
        f"no manager answers at {named}: {failure.message}",
        hint="can this host reach that address? The port must be open there",
    )
