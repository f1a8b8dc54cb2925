"""Add, test and remove receivers of alerts."""

import asyncio
import os
from contextlib import aclosing

from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound, WaitTimedOut
from meshswarm.ids import digest_id
from meshswarm.model.alert import (
    DELIVERY_S,
    SEALED_RECEIVER,
    Payload,
    Receiver,
    ReceiverKind,
    webhook_of,
    with_payload,
    words_of,
)
from meshswarm.model.mail import mail_route_of
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.alerts import CheckReceiver, PutReceiver, RemoveReceiver
from meshswarm.store.view import Table

TEST_S = 3 * DELIVERY_S
"""How long a test may take: an attempt that is under way, the test, and an election."""


def target_of(kind: ReceiverKind, text: str) -> tuple[str, str]:
    """Return what listings show of a URL or command, and what is encrypted. Raises `Invalid`."""
    if kind is ReceiverKind.MAIL:
        return mail_route_of(text).shown, text
    if kind is not ReceiverKind.COMMAND:
        return webhook_of(text).shown, text
    words = words_of(text)
    return words[0], "\0".join(words)


async def add_receiver(
    client: Client, name: str, kind: ReceiverKind, text: str, payload: Payload | None = None
) -> Outcome:
    """Encrypt the URL or command, and store the receiver."""
    text = with_payload(text, payload) if kind is ReceiverKind.WEBHOOK else text
    shown, target = target_of(kind, text)
    secret = await client.sealed(SEALED_RECEIVER + name, target.encode())
    receiver = Receiver(
        name=name,
        kind=kind,
        shown=shown,
        sealed=secret.sealed,
        digest=secret.digest,
        key_id=secret.key_id,
    )
    return await client.propose(PutReceiver(receiver=receiver))


async def remove_receiver(client: Client, name: str) -> Outcome:
    """Remove the receiver, and the messages that wait for it."""
    return await client.propose(RemoveReceiver(name=name))


async def check_receiver(client: Client, name: str) -> None:
    """Let the leader send a test message. Raises an error unless the receiver accepts it."""
    test_id = digest_id("test", os.urandom(16))
    await client.propose(CheckReceiver(name=name, id=test_id))
    try:
        async with asyncio.timeout(TEST_S):
            row = await _tested(client, name)
    except TimeoutError:
        raise WaitTimedOut(
            f"the leader has not reported on the test of {name} within {TEST_S:g} s",
            hint="meshswarm cluster status",
        ) from None
    if row.test_error:
        raise MeshswarmError(
            f"{name} did not get the test message: {row.test_error}",
            hint=f"mend the receiver, or replace its target with `meshswarm alert add {name}`",
        )


async def _tested(client: Client, name: str) -> Receiver:
    """Return the receiver once it has the result of its latest test."""
    since = (await client.read(Table.ALERT_RECEIVERS)).index
    async with aclosing(client.watch(Table.ALERT_RECEIVERS)) as views:
        async for view in views:
            row = view.alert_receivers.get(name)
            if view.index < since:
                continue
            if row is None:
                break
            if row.tested_id == row.test_id:
                return row
    raise NotFound(f"the receiver {name} was removed during the test", hint="meshswarm alert ls")
