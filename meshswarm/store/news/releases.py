"""Collect the additions of all releases, and keep them from managers of earlier ones."""

from collections.abc import Mapping, Sequence
from enum import Enum
from functools import cache, reduce
from operator import or_
from typing import Any

import attrs
from attrs import Factory, evolve

from meshswarm.errors import Unavailable
from meshswarm.store.commands import Batch, Command, Group, RegisterNode, ReportTasks
from meshswarm.store.news import (
    release_0_2,
    release_0_3,
    release_0_4,
    release_0_5,
    release_0_6,
    release_0_7,
)
from meshswarm.store.news.news import News
from meshswarm.store.versions import Behind, Version, release_of

RELEASES: Mapping[Version, News] = {
    (0, 2): release_0_2.NEWS,
    (0, 3): release_0_3.NEWS,
    (0, 4): release_0_4.NEWS,
    (0, 5): release_0_5.NEWS,
    (0, 6): release_0_6.NEWS,
    (0, 7): release_0_7.NEWS,
}


@cache
def news_since(release: Version) -> News:
    """Return all additions that this release does not know."""
    return reduce(or_, (news for added, news in RELEASES.items() if added > release), News())


NEWS = news_since((0, 1))
"""The additions since the first release."""


def known_to(command: Command, late: Behind, news: News | None = None) -> Command | None:
    """Return the command without the parts that the older manager does not know; None if nothing is
    left.

    :raises Unavailable: if a user's command needs such a part.
    """
    news = news or news_since(release_of(late.version))
    if isinstance(command, Batch):
        known = tuple(one for one in command.commands if type(one) not in news.classes)
        return evolve(command, commands=_without(known, news)) if known else None
    if isinstance(command, Group):
        parts = (known_to(one, late, news) for one in command.commands)
        kept = tuple(part for part in parts if part is not None and not isinstance(part, Group))
        return evolve(command, commands=kept)
    known_part = None if type(command) in news.classes else _without(command, news)
    if known_part != command and not isinstance(command, RegisterNode | ReportTasks):
        raise Unavailable(
            f"{late.name} still runs meshswarm {late.version}, which does not know this",
            hint=f"upgrade {late.name}, then repeat the command; `meshswarm node ls -o wide` "
            "shows all versions",
        )
    return known_part


def _without(value: Any, news: News) -> Any:
    """Return the value with defaults in place of new attributes, at every depth."""
    if isinstance(value, Enum):
        unknown = news.members.get(type(value), ())
        known = (one for one in type(value) if one.name not in unknown)
        return next(known) if value.name in unknown else value
    if isinstance(value, Mapping):
        return {key: _without(one, news) for key, one in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        kind = list if isinstance(value, list) else tuple  # a list never equals a tuple
        return kind(_without(one, news) for one in value)
    if not attrs.has(type(value)):
        return value
    added = news.attributes.get(type(value), frozenset())
    changes: dict[str, Any] = {}
    for field in attrs.fields(type(value)):
        old = getattr(value, field.name)
        new = _default(field.default) if field.name in added else _without(old, news)
        if new != old:
            changes[field.alias] = new
    return evolve(value, **changes) if changes else value


def _default(default: Any) -> Any:
    # The stubs of attrs declare the class `Factory` as a function.
    return default.factory() if isinstance(default, Factory) else default  # type: ignore[arg-type]
