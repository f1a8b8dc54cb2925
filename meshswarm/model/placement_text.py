"""Parse constraints and preferences, which Compose files and Docker's API write as strings.

Errors are `ValueError` with a sentence for users.
"""

import re
from ipaddress import ip_network

from meshswarm.model.service import Comparison, Constraint

_CONSTRAINT = re.compile(r"\s*([^\s=!]+)\s*(==|!=)\s*(.*?)\s*")
_CONSTRAINT_VALUE = re.compile(r"[a-z0-9:\-_\s.*()?+\[\]\\^$|/]+", re.IGNORECASE)
_ANY_KEY = re.compile(r"[a-z_][a-z0-9\-_.]+", re.IGNORECASE)
_CONSTRAINT_KEYS = (
    "node.id", "node.hostname", "node.ip", "node.role", "node.platform.os", "node.platform.arch",
)  # fmt: skip
_LABEL_KEYS = ("node.labels.", "engine.labels.")


def constraint(text: str) -> Constraint:
    """Return the placement constraint `KEY == VALUE` or `KEY != VALUE`."""
    found = _CONSTRAINT.fullmatch(text)
    if found is None:
        raise ValueError(
            f"`{text:.80}` is not a constraint; write `node.labels.disk == ssd` or with `!=`"
        )
    key, comparison, value = found.groups()
    if not value:
        raise ValueError(f"`{key:.80}` needs a value after `{comparison}`")
    if not _CONSTRAINT_VALUE.fullmatch(value):
        raise ValueError(
            f"the value `{value:.80}` has a character that is not allowed; "
            "use letters, digits, spaces and :-_.*()?+[]\\^$|/"
        )
    known = _constraint_key(key)
    if known == "node.ip":
        value = _network(value)
    return Constraint(key=known, comparison=Comparison(comparison), value=value)


def unmet_constraint(text: str) -> Constraint | None:
    """Return a constraint that `constraint` refuses only for its key or address; else None.

    Swarm accepts such a constraint, and no node meets it.
    """
    found = _CONSTRAINT.fullmatch(text)
    if found and _ANY_KEY.fullmatch(found[1]) and _CONSTRAINT_VALUE.fullmatch(found[3]):
        return Constraint(key=found[1].lower(), comparison=Comparison(found[2]), value=found[3])
    return None


def _network(text: str) -> str:
    """Return an address or a network in its usual form: `10.1.2.3/8` becomes 10.0.0.0/8."""
    try:
        network = ip_network(text, strict=False)
    except ValueError:
        raise ValueError(
            f"`{text:.80}` is neither an address nor a network such as 10.0.0.0/8"
        ) from None
    return str(network if "/" in text else network.network_address)


def _constraint_key(key: str) -> str:
    """Return `key` in lower case, except for the name of a label."""
    lower = key.lower()
    for prefix in _LABEL_KEYS:
        if lower.startswith(prefix) and len(key) > len(prefix):
            return prefix + key[len(prefix) :]
    if lower not in _CONSTRAINT_KEYS:
        known = ", ".join((*_CONSTRAINT_KEYS, *(f"{prefix}NAME" for prefix in _LABEL_KEYS)))
        raise ValueError(f"there is no constraint on `{key:.80}`, only on {known}")
    return lower


def spread_key(text: str) -> str:
    """Return a label such as `node.labels.zone`. Tasks are spread evenly over its values.

    The keys of constraints with one value for each node, such as `node.id`, count as labels.
    """
    lower = text.strip().lower()
    if lower in _CONSTRAINT_KEYS and lower != "node.ip":
        return lower
    for prefix in _LABEL_KEYS:
        if lower.startswith(prefix) and len(lower) > len(prefix):
            return prefix + text.strip()[len(prefix) :]
    raise ValueError(
        f"`{text:.80}` is not a label; write node.labels.NAME, engine.labels.NAME or node.id"
    )
