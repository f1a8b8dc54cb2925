"""Put the lines of a message into the form that each chat takes. Pure.

A line may quote a task's output, so no chat may read it as markup or as a mention.
"""

import html
import json
import re
from collections.abc import Sequence

from meshswarm.model.alert_target import Payload

MAX_BYTES = 2_000
"""The size of a chat's text. Discord takes 2,000 characters, and the others take more."""

_DISCORD_MARKUP = re.compile(r"[\\*_~`|<\[\]]")
_NO_PREVIEWS = 1 << 2
"""Discord's flag `SUPPRESS_EMBEDS`."""


def text_for(payload: Payload, lines: Sequence[str]) -> str:
    """Return the lines as one text, with the chat's markup escaped."""
    text = "\n".join(lines)
    if payload is Payload.DISCORD:
        return _DISCORD_MARKUP.sub(r"\\\g<0>", text)
    # Slack reads `<!channel>` and `<URL|words>` as markup.
    return html.escape(text, quote=False) if payload in (Payload.JSON, Payload.SLACK) else text


def fits(payload: Payload, lines: Sequence[str]) -> bool:
    """Return whether the receiver takes a text with these lines."""
    return payload is Payload.JSON or len(text_for(payload, lines).encode()) <= MAX_BYTES


def body_for(payload: Payload, lines: Sequence[str]) -> bytes:
    """Return the body of the request to a chat."""
    text = text_for(payload, lines)
    document: dict[str, object] = {"text": text}
    if payload is Payload.NTFY:
        return text.encode()
    if payload is Payload.DISCORD:
        document = {"content": text, "allowed_mentions": {"parse": []}, "flags": _NO_PREVIEWS}
    elif payload is Payload.TEAMS:
        # A `TextRun` shows Markdown as it is, unlike a `TextBlock`.
        runs = ({"type": "TextRun", "text": line} for line in lines)
        blocks = [{"type": "RichTextBlock", "inlines": [run]} for run in runs]
        card = {"type": "AdaptiveCard", "version": "1.2", "body": blocks}
        attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
        document = {"type": "message", "attachments": [attachment]}
    return json.dumps(document).encode()
