"""Compare the labels of an existing volume or network with the requested ones. Pure functions."""

from collections.abc import Mapping

from meshswarm.agent.runtimes.docker.containers.spec import PREFIX

TOOLS_OWN = (PREFIX, "com.docker.")
"""Prefixes of labels that this agent, the engine or Docker Compose set by themselves."""


def differences_of(wanted: Mapping[str, str], present: Mapping[str, str] | None) -> list[str]:
    """Return a description of each label that is not as requested."""
    found = present or {}
    return [
        f"{name} is {quoted_or_unset(found.get(name))}, not {quoted_or_unset(wanted.get(name))}"
        for name in sorted({*wanted, *found})
        if not name.startswith(TOOLS_OWN) and wanted.get(name) != found.get(name)
    ]


def quoted_or_unset(text: str | None) -> str:
    """Return the value of a setting for a message."""
    return "unset" if text is None else f"`{text}`"


COMPOSE = "com.docker.compose"
"""The beginning of the labels that `docker compose` gives to containers and volumes."""
