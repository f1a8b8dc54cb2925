"""Write the JSON that receivers get. Pure. Its keys are never renamed or removed."""

import html
import json
from collections.abc import Sequence
from datetime import UTC, datetime

from meshswarm.formats.plain_text import plain_line
from meshswarm.model.alert import AlertChange, AlertKind, Notification

MAX_LINES = 10
"""How many changes `text` names. It counts the others."""

_HINTS = {
    AlertKind.NODE_LOST: "meshswarm node ls",
    AlertKind.DISK_LOW: "meshswarm prune --node {}",
    AlertKind.ROLLOUT_FAILED: "meshswarm why {}",
    AlertKind.CRASH_LOOP: "meshswarm why {}",
    AlertKind.JOB_FAILED: "meshswarm why {}",
}
_ENDS = {
    AlertKind.NODE_LOST: "node {} is no longer lost",
    AlertKind.DISK_LOW: "node {} is no longer low on disk space",
    AlertKind.ROLLOUT_FAILED: "the failed rollout of {} is over",
    AlertKind.CRASH_LOOP: "service {} no longer crashes",
    AlertKind.JOB_FAILED: "job {} no longer fails",
}


def notification_json(cluster: str, row: Notification) -> bytes:
    """Return the message for a notification. It is the same in each attempt."""
    left_out = row.more_firing + row.more_over
    lines = [_line(cluster, change) for change in row.changes[:MAX_LINES]]
    if more := len(row.changes) + left_out - len(lines):
        lines.append(f"[{cluster}] and {more} more; `meshswarm alert status` lists what fires")
    is_firing = row.more_firing > 0 or not all(change.is_over for change in row.changes)
    status = "firing" if is_firing else "resolved"
    return _json(row.id, cluster, row.receiver, status, lines, row.changes, left_out)


def check_json(cluster: str, receiver: str, test_id: str) -> bytes:
    """Return the message of `meshswarm alert test`."""
    line = f"[{cluster}] TEST: alerts reach the receiver {receiver}"
    return _json(test_id, cluster, receiver, "test", [line], (), 0)


def _json(
    message_id: str,
    cluster: str,
    receiver: str,
    status: str,
    lines: Sequence[str],
    changes: Sequence[AlertChange],
    left_out: int,
) -> bytes:
    document = {
        "id": message_id,
        "cluster": cluster,
        "receiver": receiver,
        "status": status,
        # Slack reads `<!channel>` and `<URL|words>` as markup, and a task's output may have both.
        "text": html.escape("\n".join(lines), quote=False),
        "alerts": [_alert(change) for change in changes],
        "left_out": left_out,
    }
    return json.dumps(document).encode() + b"\n"


def _alert(change: AlertChange) -> dict[str, object]:
    alert = change.alert
    return {
        "key": alert.key,
        "kind": alert.kind.value,
        "subject": alert.subject,
        "status": "resolved" if change.is_over else "firing",
        "message": plain_line(alert.message),
        "hint": _HINTS[alert.kind].format(alert.subject),
        "started_at": _instant(alert.since_ms),
        "ended_at": _instant(change.at_ms) if change.is_over else None,
    }


def _line(cluster: str, change: AlertChange) -> str:
    alert = change.alert
    if change.is_over:
        return f"[{cluster}] RESOLVED: {_ENDS[alert.kind].format(alert.subject)}"
    hint = _HINTS[alert.kind].format(alert.subject)
    return f"[{cluster}] FIRING: {plain_line(alert.message)}; try `{hint}`"


def _instant(at_ms: int) -> str:
    return f"{datetime.fromtimestamp(at_ms // 1_000, UTC):%Y-%m-%dT%H:%M:%SZ}"
