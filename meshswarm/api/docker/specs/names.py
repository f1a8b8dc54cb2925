"""The ids, labels and option names that both directions of the translation share."""

import re
from functools import lru_cache

from meshswarm.errors import Invalid
from meshswarm.ids import digest_id
from meshswarm.model.file import FileKind
from meshswarm.store.view import View

STACK_LABEL = "com.docker.stack.namespace"

SAME_OPTIONS = {
    "Hostname": "hostname",
    "Groups": "group_add",
    "Init": "init",
    "TTY": "tty",
    "OpenStdin": "stdin_open",
    "ReadOnly": "read_only",
    "Sysctls": "sysctls",
    "CapabilityAdd": "cap_add",
    "CapabilityDrop": "cap_drop",
    "OomScoreAdj": "oom_score_adj",
}
"""The fields of a `ContainerSpec` that are keys of `TaskSpec.options`, with the same values."""

DNS_OPTIONS = {"Nameservers": "dns", "Search": "dns_search", "Options": "dns_opt"}

HEALTH_TIMES = {
    "Interval": "interval",
    "Timeout": "timeout",
    "StartPeriod": "start_period",
    "StartInterval": "start_interval",
}

RECURSIVE = {
    "NonRecursive": "disabled",
    "ReadOnlyNonRecursive": "writable",
    "ReadOnlyForceRecursive": "readonly",
}
"""The flags of a bind mount, with the values of `Mount.recursive`."""

FILE_NOUNS = {FileKind.SECRET: "Secret", FileKind.CONFIG: "Config"}


def check_name(name: str) -> None:
    """Raise `Invalid` unless Swarm allows this name for a service or a network."""
    if not re.fullmatch("[a-zA-Z0-9]([-_a-zA-Z0-9]{0,61}[a-zA-Z0-9])?", name):
        raise Invalid(
            f"name must be valid as a DNS name component, and {name[:80]!r} is not",
            hint="use at most 63 letters, digits, - and _",
        )


@lru_cache(maxsize=4_096)
def network_id(name: str) -> str:
    """Return the id of a network. Ours have only names."""
    return digest_id("network", name)


def file_id(view: View, kind: FileKind, name: str) -> str:
    """Return the id of a config or secret. One that is made again gets another id."""
    row = view.file(kind, name)
    return digest_id(kind.value, name, row.created_at_ms if row else 0)


def security_option(text: str) -> tuple[str, str]:
    """Split an item of `security_opt` into what it sets and its value: `label=user`, `root`."""
    name, value = (*re.split("[=:]", text, maxsplit=1), "")[:2]
    if name != "label":
        return name, value
    part, _, value = value.partition(":")
    return f"label={part}", value
