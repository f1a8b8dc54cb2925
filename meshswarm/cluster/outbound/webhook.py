"""Post a message to a webhook."""

from meshswarm.cluster.outbound.http_client import FAILURES, failure_of, request
from meshswarm.formats.text_codes import WEBHOOK_ANSWERED
from meshswarm.model.alert_target import Payload, Webhook

MAX_HEAD_BYTES = 64 << 10
"""How much of an answer is read at most to find its status."""


async def post(webhook: Webhook, body: bytes) -> str:
    """Return why the webhook did not accept the message; empty if it did.

    The reason has no part of the URL's path and none of the answer's text, which may repeat it.
    """
    is_text = webhook.payload is Payload.NTFY
    headers = {"Content-Type": "text/plain; charset=utf-8" if is_text else "application/json"}
    try:
        status, _ = await request(
            webhook, headers, body, most_bytes=MAX_HEAD_BYTES, status_only=True
        )
    except FAILURES as error:
        return failure_of(error, "the webhook")
    if 300 <= status < 400:
        return f"the webhook answered {status}, and redirects are not followed"
    return "" if 200 <= status < 300 else WEBHOOK_ANSWERED.format(status=status)
