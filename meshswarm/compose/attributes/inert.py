"""The shapes of attributes that have no effect here. They refuse what Compose refuses."""

from meshswarm.compose.attributes.located_value import Cursor
from meshswarm.compose.attributes.value_types import (
    anything,
    applied,
    command,
    environment,
    flag,
    list_of,
    mapping_of,
    strict_flag,
    text,
)
from meshswarm.compose.diagnostics import Unfit

_ACTIONS = ("rebuild", "sync", "restart", "sync+restart", "sync+exec")
_WITHOUT_TARGET = ("rebuild", "restart")


def _action(cursor: Cursor) -> str:
    if text(cursor) not in _ACTIONS:
        raise Unfit(f"must be one of {', '.join(_ACTIONS)}, not `{text(cursor):.40}`")
    return text(cursor)


def _one_or_more(cursor: Cursor) -> object:
    return text(cursor) if cursor.is_text else list_of(text)(cursor)


def _command(cursor: Cursor) -> object:
    return None if cursor.is_null else command(cursor)  # `docker compose config` prints null


_HOOK = mapping_of(
    {
        "command": _command,
        "user": text,
        "working_dir": text,
        "environment": environment,
        "privileged": flag,
    },
    "command",
)

_WATCH = mapping_of(
    {
        "path": text,
        "action": _action,
        "target": text,
        "ignore": _one_or_more,
        "include": _one_or_more,
        "exec": _HOOK,
        "initial_sync": strict_flag,
    },
    "path",
    "action",
)


def _watched(cursor: Cursor) -> object:
    found = _WATCH(cursor)
    if found.get("action", "restart") not in _WITHOUT_TARGET and not found.get("target"):
        cursor.fault(f"needs a `target`, since its action is {found['action']}")
    return found


develop = mapping_of({"watch": list_of(_watched)})
"""Reads what `docker compose watch` does when files of the project change."""

credential_spec = mapping_of({"config": text, "file": text, "registry": text})

provider = mapping_of({"type": text, "options": anything}, "type")


def whole_number(cursor: Cursor) -> int:
    """Read a number without quotes. Compose ignores its fraction."""
    value = cursor.scalar()
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise Unfit(f"must be a number, not {cursor.kind}")
    return int(value)


def names(cursor: Cursor) -> object:
    """Read a list of names, or a mapping of names to settings."""
    if cursor.is_mapping:
        return {name: applied(anything, entry) for name, entry in (cursor.entries() or {}).items()}
    return list_of(text)(cursor)
