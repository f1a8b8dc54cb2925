"""Call a provider: the verb is its last argument, the request its input, the answer its output."""

import asyncio
import json
import re
import sys
from collections.abc import Mapping

from meshswarm.cluster.outbound import command
from meshswarm.features.pools.decide.provider_answers import ProviderAnswer, Verb
from meshswarm.model.node_pool import NodePool

CONTRACT = 1
"""The version of the requests and answers."""

CALL_S: Mapping[Verb, float] = {Verb.ADD: 300.0, Verb.REMOVE: 300.0, Verb.LIST: 30.0}
"""How long a call may take. Then its process group is killed."""

MAX_ANSWER_BYTES = 256 << 10

_HOST_NAME = re.compile(r"[!-~]{1,253}")


def request_of(pool: NodePool, cluster_id: str, verb: Verb, node: str, token: str) -> bytes:
    """Return the JSON that the provider reads."""
    request: dict[str, object] = {"contract": CONTRACT, "cluster": cluster_id, "pool": pool.name}
    if verb is not Verb.LIST:
        request["node"] = node
    if verb is Verb.ADD:
        offer = pool.spec.offer
        request |= {
            "token": token,
            "cpus": offer.resources.nano_cpus / 1e9,
            "memory_bytes": offer.resources.memory_bytes,
            "platform": f"{offer.os}/{offer.arch}",
            "runtimes": [kind.value for kind in offer.runtimes],
            "labels": dict(offer.labels),
        }
    return json.dumps(request).encode() + b"\n"


async def call(
    pool: NodePool, cluster_id: str, verb: Verb, node: str = "", token: str = ""
) -> ProviderAnswer:
    """Run the provider, and return its answer. Errors never contain the token."""
    program, *arguments = pool.spec.provider
    words = [sys.executable, "-m", program] if program == "meshswarm" else [program]
    output = bytearray() if verb is Verb.LIST else None
    try:
        async with asyncio.timeout(CALL_S[verb]):
            error = await command.run(
                [*words, *arguments, verb.value],
                request_of(pool, cluster_id, verb, node, token),
                output=output,
                max_output=MAX_ANSWER_BYTES,
                hidden=[token],
            )
    except TimeoutError:
        error = f"the command took longer than {CALL_S[verb]:g} s, and was killed"
    listed = frozenset[str]() if output is None or error else _names_in(output)
    if listed is None:
        error = 'the command did not print JSON of the form {"nodes": ["NAME", ...]}'
    return ProviderAnswer(
        verb=verb, node=node, error=error, listed=listed or frozenset(), before=pool.state.nodes
    )


def _names_in(output: bytearray) -> frozenset[str] | None:
    """Return the names in an answer to `list`; None if the answer has another form."""
    try:
        answer = json.loads(output)
    except (ValueError, RecursionError):
        return None
    names = answer.get("nodes") if isinstance(answer, dict) else None
    if not isinstance(names, list):
        return None
    are_names = all(isinstance(name, str) and _HOST_NAME.fullmatch(name) for name in names)
    return frozenset(names) if are_names else None
