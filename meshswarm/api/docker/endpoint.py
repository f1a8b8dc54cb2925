"""Define an endpoint of Docker's API, and read its query, filters and the object that it names."""

import json
import re
from collections.abc import Awaitable, Callable, Collection, Mapping

from attrs import frozen
from starlette.requests import HTTPConnection, Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.api.access import LOOKING, caller_of
from meshswarm.api.exchange import TooLarge, Unclassified, backend_of, refusal
from meshswarm.client import Client
from meshswarm.errors import Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.ids import Version
from meshswarm.model.access import AccessRole, Need
from meshswarm.store.guards.variables import readable_view
from meshswarm.store.lookups.docker_swarm import is_swarm_active
from meshswarm.store.lookups.names import may_be_chance, too_short
from meshswarm.store.view import View

API_VERSION = "1.47"
MIN_API_VERSION = "1.24"

HEADERS = {"Api-Version": API_VERSION, "Docker-Experimental": "false", "Ostype": "linux"}
"""Docker sends these with every answer."""

CHANGING = Need(AccessRole.DEPLOY, "changing anything")

_OF_A_SWARM = ("/services", "/tasks", "/secrets", "/configs", "/nodes")

Handler = Callable[[Request], Awaitable[Response]]


def endpoint(methods: str, path: str, handler: Handler) -> Route:
    """Return the route for `path` and `/v1.xx/path`. `methods` are separated by spaces."""

    async def checked(request: Request) -> Response:
        try:
            _check_version(request)
            if path.startswith(_OF_A_SWARM) and not is_swarm_active(backend_of(request).view):
                check_active(await backend_of(request).newest())
            response = await handler(request)
        except TooLarge as error:  # Docker's own limit is that of a message to its manager
            response = refusal(Unclassified(error.message))
        except MeshswarmError as error:
            response = refusal(error)
        for name, value in HEADERS.items():
            response.headers.setdefault(name, value)
        return response

    route = Route(path, checked, methods=methods.split(), name=f"docker {methods} {path}")
    plain = route.path_regex.pattern.removeprefix("^")
    route.path_regex = re.compile(f"^(?:/v[0-9.]+)?{plain}")
    return route


def version_of(request: HTTPConnection) -> tuple[int, ...]:
    """Return the version of the API that the client speaks, such as `(1, 47)`."""
    return version_numbers(_version_text(request))


async def state_for(request: HTTPConnection, need: Need = LOOKING) -> View:
    """Check the caller's role, and return a state with all acknowledged changes, as far as the
    caller may read it."""
    access = caller_of(request, need).access
    return readable_view(await backend_of(request).read(), access)


def client_for(request: HTTPConnection, need: Need = CHANGING) -> Client:
    """Check the caller's role, and return a client with the caller's rights."""
    return backend_of(request).client_of(caller_of(request, need))


def check_active(view: View) -> None:
    """Raise `Unavailable` after `docker swarm leave`, in the words that clients know."""
    if not is_swarm_active(view):
        raise Unavailable(
            'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to '
            "connect this node to swarm and try again."
        )


def _version_text(request: HTTPConnection) -> str:
    named = re.match(r"/v([0-9.]+)/", request.scope["path"])
    return named[1] if named else API_VERSION


def version_numbers(version: str) -> tuple[int, ...]:
    """Return a version such as "1.47" as numbers that can be compared."""
    return tuple(int(part[:9] or 0) for part in version.split("."))


def _check_version(request: Request) -> None:
    """Refuse in Docker's words, which some clients read to find a version that works."""
    asked = _version_text(request)[:20]
    if version_numbers(asked)[:2] > version_numbers(API_VERSION):
        raise Invalid(
            f"client version {asked} is too new. Maximum supported API version is {API_VERSION}"
        )
    if version_numbers(asked) < version_numbers(MIN_API_VERSION):
        raise Invalid(
            f"client version {asked} is too old. Minimum supported API version is "
            f"{MIN_API_VERSION}, please upgrade your client to a newer version"
        )


# --- the parameters of a query --------------------------------------------------------------------
# Unknown parameters are ignored, as in Docker.

_TRUE = ("1", "t", "T", "true", "True", "TRUE")
_FALSE = ("", "0", "f", "F", "false", "False", "FALSE")


def flag(request: HTTPConnection, name: str) -> bool:
    """Return whether the parameter is set. Any word counts as true, except the usual ones."""
    value = request.query_params.get(name, "").strip().lower()
    return value not in ("", "0", "no", "false", "none")


def strict_flag(request: HTTPConnection, name: str) -> bool:
    """Return a parameter for which Docker accepts only the words of Go's `ParseBool`."""
    text = request.query_params.get(name, "")
    if text not in (*_TRUE, *_FALSE):
        raise Invalid(f"invalid value for {name}: {text[:40]}", hint="use true or false")
    return text in _TRUE


def object_version(request: HTTPConnection, noun: str) -> Version:
    """Return the version of the object on which an update is based."""
    text = request.query_params.get("version", "")
    if not re.fullmatch(r"[0-9]{1,19}", text):
        raise Invalid(
            f"invalid {noun} version {text[:40]!r}",
            hint=f"pass the {noun}'s `Version.Index` as the parameter `version`",
        )
    return Version(int(text))


def rpc_error(code: str, text: str) -> str:
    """Return a message as Docker passes it on from its manager. Some clients compare all of it."""
    return f"rpc error: code = {code} desc = {text}"


def out_of_sequence() -> MeshswarmError:
    """Return the error for an update of an outdated version. Clients know its text and status."""
    return MeshswarmError(rpc_error("Unknown", "update out of sequence"))


def instant_ms(request: HTTPConnection, name: str) -> int | None:
    """Return a parameter such as `since`, which is `SECONDS[.FRACTION]`; None if it is 0."""
    text = request.query_params.get(name) or "0"
    match = re.fullmatch(r"([0-9]{1,11})(?:\.([0-9]+))?", text)
    if match is None:
        raise Invalid(f"invalid value for {name!r}: {text[:40]!r} is not a Unix time in seconds")
    return int(match[1]) * 1_000 + int(f"{match[2] or ''}000"[:3]) or None


# --- the parameter `filters` of a list ------------------------------------------------------------
# A row must match each key. It must match one of the key's values, but all values of a label.

MAX_VALUES = 2_000
"""The most values in the filters of one request."""


@frozen
class Filters:
    """The values of each key. A key that is not given lets all rows pass."""

    given: Mapping[str, tuple[str, ...]]

    def __contains__(self, key: str) -> bool:
        return key in self.given

    def __getitem__(self, key: str) -> tuple[str, ...]:
        return self.given.get(key, ())

    def equals(self, key: str, value: str) -> bool:
        """Return whether the value is among those of the key."""
        return key not in self.given or value in self.given[key]

    def begins(self, key: str, value: str) -> bool:
        """Return whether the value begins with one of those of the key."""
        return key not in self.given or value.startswith(self.given[key])

    def labelled(self, labels: Mapping[str, str], key: str = "label") -> bool:
        """Return whether the labels have each `NAME` and `NAME=VALUE` of the key."""
        for wanted in self[key]:
            name, has_value, value = wanted.partition("=")
            if name not in labels or (has_value and labels[name] != value):
                return False
        return True

    def with_words(self, key: str, known: Collection[str]) -> Filters:
        """Return the filters with the key's values in lower case, and without empty ones.

        Raises `Unclassified` for an unknown value, as Swarm does for roles and states.
        """
        words = tuple(value.lower() for value in self[key] if value)
        others = {name: values for name, values in self.given.items() if name != key}
        filters = Filters(others | ({key: words} if words else {}))
        filters.check_values(key, known, Unclassified)
        return filters

    def check_values(
        self, key: str, known: Collection[str], error: type[Invalid] = Invalid
    ) -> None:
        """Raise the error if the key has a value that is not known."""
        for value in self[key]:
            if value not in known:
                raise error(f"invalid {key} filter: {value[:80]!r}", hint=f"use {', '.join(known)}")


def filters_of(request: HTTPConnection, known: Collection[str]) -> Filters:
    """Return the request's filters. Raises `Invalid` if one has a key that is not known."""
    return parse_filters(request.query_params.get("filters", ""), known)


def parse_filters(text: str, known: Collection[str]) -> Filters:
    """Read both shapes: `{"k": {"v": true}}` of Go's client, and `{"k": ["v"]}` of docker-py."""
    malformed = Invalid("invalid filter", hint='write filters as JSON: {"name": ["web"]}')
    try:
        plain = json.loads(text or "null")
    except ValueError, RecursionError:
        raise malformed from None
    if not isinstance(plain, dict | None):
        raise malformed
    given = {}
    for key, values in (plain or {}).items():
        if not isinstance(values, dict | list | None):
            raise malformed
        if not all(isinstance(value, str) for value in values or ()):
            raise malformed
        if key not in known:
            raise Invalid(f"invalid filter {key[:80]!r}", hint=f"use {', '.join(sorted(known))}")
        if values:
            given[key] = tuple(values)
    if sum(map(len, given.values())) > MAX_VALUES:
        raise Invalid(f"filters may have {MAX_VALUES:,} values at most")
    return Filters(given)


# --- the object that an id, a name or the beginning of an id means --------------------------------


def find[Id: str, Row](
    noun: str, text: str, rows: Mapping[Id, Row], ids: Mapping[str, Id], *, to_act: bool = False
) -> Row:
    """Return the row that the text names. `rows` are by id, and `ids` by name.

    With `to_act`, no match counts that `may_be_chance`. Inspections need it too: a client such as
    `docker service scale` inspects an object, and then changes it by its whole id.
    """
    by_text: Mapping[str, Row] = rows  # type: ignore[assignment]
    if text in by_text:
        return by_text[text]
    if text in ids:
        return rows[ids[text]]
    found = [key for key in rows if text and key.startswith(text)]
    if to_act and found and may_be_chance(text, found[0]):
        raise NotFound(f"{noun} {text} not found; {too_short(text)}")
    if len(found) > 1:
        raise Invalid(f"{noun} {text} is ambiguous ({len(found)} matches found)")
    if not found:
        raise NotFound(f"{noun} {text[:200]} not found")
    return rows[found[0]]
