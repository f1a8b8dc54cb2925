"""Services with Traefik labels, for tests of the HTTP entry."""

from typing import Any

from attrs import evolve

from meshswarm.entry.labels import Labelled
from meshswarm.entry.routing import Source
from meshswarm.entry.services import labels_of
from meshswarm.ids import ServiceId, digest_id
from meshswarm.model.service import ServiceSpec
from tests.support.builders import service_spec


def spec(name: str, *lines: str, **task: Any) -> ServiceSpec:
    """A service `STACK_NAME`. Each line is a label; `traefik.http.` may be left out."""
    whole = (line if line.startswith("traefik.") else f"traefik.http.{line}" for line in lines)
    plain = service_spec(name, stack=name.rpartition("_")[0] or None, **task)
    return evolve(plain, labels=dict(line.split("=", 1) for line in whole))


def labelled(*lines: str) -> Labelled:
    found = labels_of(spec("web", *lines))
    assert found is not None
    return found


def source(name: str, *lines: str) -> Source:
    key, stack = ServiceId(digest_id(name)), spec(name).stack
    return Source(id=key, name=name, stack=stack, labelled=labelled(*lines))


def host(name: str) -> str:
    """The label of the router `r` for this host."""
    return f"routers.r.rule=Host(`{name}`)"
