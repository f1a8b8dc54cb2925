"""`meshswarm cluster lock` and `unlock`: keep restarted managers waiting for a key."""

import asyncio
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.answers import LOCKED, Answer, ManagerStatus
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import show_result
from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.errors import MeshswarmError, OutcomeUnknown
from meshswarm.formats.pasted_line import UNLOCK_KEY, encode
from meshswarm.formats.wording import listed
from meshswarm.mesh.peers import Lane
from meshswarm.store.topics.locks import UnlockCluster

if TYPE_CHECKING:
    from meshswarm.client import Client

FOLLOW_S = 20.0
"""How long to wait until all managers that answer have locked or unlocked their data."""

LOOK_S = 0.2
"""The time between two looks at the managers."""


def lock(
    ctx: typer.Context,
    rotate: Annotated[
        bool, typer.Option("--rotate", help="Replace the key of a locked cluster by a new one.")
    ] = False,
    output: Output = None,
) -> None:
    """Let restarted managers wait for a key, and print it.

    The key is printed only once, and is on no disk. Without it, a restarted manager cannot read its
    data: `meshswarm help security` says what to do then.

    Example: `meshswarm cluster lock > unlock.key`
    """
    from meshswarm.cluster.keys.data_protection import UNLOCK_KEY_BYTES

    unlock_key = os.urandom(UNLOCK_KEY_BYTES)
    text = encode(UNLOCK_KEY, unlock_key)

    async def work(client: "Client") -> None:
        body = {"rotate": rotate}
        try:
            reply = await client.call(Lane.CONTROL, "lock", body, payloads=(unlock_key,))
        except OutcomeUnknown:
            say("keep this key: it is not known whether the cluster is locked with it")
            show_result(options_of(ctx, output), {"unlock_key": text}, text)
            raise
        show_result(options_of(ctx, output), {"unlock_key": text}, text)
        say("Keep this key in a safe place. After a restart, each manager waits for it:")
        say("  meshswarm cluster unlock")
        late = await _followed(client, lambda status: status.unlock_key == reply.body)
        if late and rotate:
            say(f"warning: keep the old key: {listed(late)} may still need it after a restart")
        elif late:
            say(f"warning: {listed(late)} did not answer, and may not be locked yet")

    ask(options_of(ctx, None), work)


def unlock(
    ctx: typer.Context,
    permanently: Annotated[
        bool,
        typer.Option("--permanently", help="Let managers start without a key from now on."),
    ] = False,
) -> None:
    """Give the unlock key to the managers that wait for it.

    The key is read from the terminal or from standard input, since other users can see arguments.

    Example: `meshswarm cluster unlock < unlock.key`
    """
    options = options_of(ctx, None)
    answers = ask(options, lambda client: client.statuses())
    waiting = [answer.name for answer in answers if _is_locked(answer)]
    if waiting:
        say(f"{listed(waiting)} {'waits' if len(waiting) == 1 else 'wait'} for the unlock key")
        unlock_key = payload_of("-", UNLOCK_KEY)
        ask(options, lambda client: _unlock(client, unlock_key, waiting))
    elif not permanently:
        say("no manager waits for an unlock key")
    if permanently:
        ask(options, _unlock_permanently)


async def _unlock(client: "Client", unlock_key: bytes, waiting: list[str]) -> None:
    """Give these managers the key, and wait until they work. Raises the first refusal at the
    end."""
    refusals: list[MeshswarmError] = []
    for link in client.links:
        if link.peer.name in waiting:
            try:
                await link.call(Lane.CONTROL, "unlock", None, (unlock_key,), timeout_s=FOLLOW_S)
            except MeshswarmError as error:
                refusals.append(error)
                waiting.remove(link.peer.name)
    late = await _followed(client, lambda status: status.raft_state != LOCKED, waiting)
    if late:
        say(f"warning: {listed(late)} did not start within {FOLLOW_S:g} s")
    for refusal in refusals[1:]:
        say(f"error: {refusal.message}")
    if refusals:
        raise refusals[0]


async def _unlock_permanently(client: "Client") -> None:
    await client.propose(UnlockCluster())
    late = await _followed(client, lambda status: status.unlock_key is None)
    if late:
        say(f"warning: keep the key: {listed(late)} may need it once more")


async def _followed(
    client: "Client", holds: Callable[[ManagerStatus], bool], names: list[str] | None = None
) -> list[str]:
    """Wait until this holds for the status of all managers, or of those with these names.

    Returns the names of managers for which it does not hold in time.
    """
    deadline = asyncio.get_running_loop().time() + FOLLOW_S
    while True:
        answers = await client.statuses()
        late = [
            answer.name
            for answer in answers
            if (names is None or answer.name in names)
            and (answer.status is None or not holds(answer.status))
        ]
        stuck = {answer.name for answer in answers if answer.status is None or _is_locked(answer)}
        is_over = asyncio.get_running_loop().time() >= deadline
        if is_over or not late or (names is None and stuck.issuperset(late)):
            return late
        await asyncio.sleep(LOOK_S)


def _is_locked(answer: Answer) -> bool:
    return answer.status is not None and answer.status.raft_state == LOCKED
