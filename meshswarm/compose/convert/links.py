"""Read the names by which containers of one project reach each other.

They are set by `links`, `expose` and `container_name`.
"""

import re
from collections.abc import Mapping

from attrs import evolve, frozen

from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, text
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.model.service import ServiceSpec

_CONTAINER_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")
_PORT = re.compile(r"[0-9]{1,5}(-[0-9]{1,5})?(/(tcp|udp|sctp))?")


@frozen(kw_only=True)
class Link:
    """Another service of the file, with a further name for it."""

    key: str
    alias: str
    place: Cursor


def links(cursor: Cursor) -> tuple[Link, ...]:
    """Read a list of `SERVICE` or `SERVICE:ALIAS`."""
    found = []
    for item in cursor.items():
        written = applied(text, item)
        if written:
            key, _, alias = written.partition(":")
            found.append(Link(key=key, alias=alias, place=item))
    return tuple(found)


def external(cursor: Cursor) -> tuple[str, ...]:
    """Read links to containers outside the file, which cannot be made."""
    for link in value_types.different(text)(cursor):
        cursor.cannot_run(
            f"`{link:.80}` is a container by its name, and containers get new names and nodes "
            "here. Join the network of that service with `external: true`, where its full name "
            "and its `aliases` are known"
        )
    return ()


def container_name(cursor: Cursor) -> str:
    """Read a further name of the service. Engines want at least two characters."""
    name = text(cursor)
    if not _CONTAINER_NAME.search(name):
        cursor.not_in_compose("must have two letters, digits or _.- in a row")
    return name


def exposed(cursor: Cursor) -> tuple[str, ...]:
    """Read ports or ranges of ports, each with its protocol if that is not tcp."""
    found = []
    for item in cursor.items():
        port = applied(_port, item)
        if port is not None:
            found.append(port)
    return tuple(found)


def _port(cursor: Cursor) -> str | None:
    if cursor.is_null:
        raise Unfit("has no value: write a port, or remove it")
    written = cursor.stringified()
    if not written:  # a variable that is not set
        return None
    if not _PORT.fullmatch(written):
        raise NotRunnable(f"`{written:.40}` is not a port; write 8080, 8080/udp or 8080-8090")
    return written


def with_names(
    specs: Mapping[str, ServiceSpec], sections: Mapping[str, Section]
) -> dict[str, ServiceSpec]:
    """Return the services, each with the further names that the file gives it."""
    names: dict[str, list[str]] = {key: [] for key in specs}
    for key, section in sections.items():
        if own := section.get("container_name"):
            names[key].append(own)
            if specs[key].replicas > 1:
                section.at("container_name").warn(
                    "it is a name in the service's networks; each replica's container has its own"
                )
        for link in section.get("links", ()):
            if link.key in names and link.alias:
                names[link.key].append(link.alias)
    return {key: _named(spec, names[key]) for key, spec in specs.items()}


def _named(spec: ServiceSpec, names: list[str]) -> ServiceSpec:
    if not names:
        return spec
    networks = tuple(
        evolve(use, aliases=tuple(dict.fromkeys((*use.aliases, *names))))
        for use in spec.task.networks
    )
    return evolve(spec, task=evolve(spec.task, networks=networks))
