"""`meshswarm cluster lock` and `unlock`: keep restarted managers waiting for a key."""

import os
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.actions.nodes.lock import give_key, is_locked, late_managers, unlock_permanently
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import show_result
from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.errors import OutcomeUnknown
from meshswarm.formats.pasted_line import UNLOCK_KEY, encode
from meshswarm.formats.wording import listed
from meshswarm.mesh.peers import Lane

if TYPE_CHECKING:
    from meshswarm.client import Client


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
        late = await late_managers(client, lambda status: status.unlock_key == reply.body)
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
    waiting = [answer.name for answer in answers if is_locked(answer)]
    if waiting:
        say(f"{listed(waiting)} {'waits' if len(waiting) == 1 else 'wait'} for the unlock key")
        unlock_key = payload_of("-", UNLOCK_KEY)
        ask(options, lambda client: give_key(client, unlock_key, waiting, say_notice))
    elif not permanently:
        say("no manager waits for an unlock key")
    if permanently:
        ask(options, lambda client: unlock_permanently(client, say_notice))
