"""Answer questions about registries, and fetch the cluster's login for a pull.

*Invariant:* A login stays in memory, and only for one pull, fetch or question.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.cli_settings import Login
from meshswarm.agent.runtimes.docker.images.registry_calls import RegistryCalls
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.registry import (
    CHECK,
    COPIES,
    DIGEST,
    LOGIN,
    MAX_QUESTIONS,
    Credentials,
    host_of,
    is_tag,
    registry_of,
)

FETCH_TIMEOUT_S = 5.0


class Registries:
    """A part of the Docker runtime, for the engine at `host`."""

    def __init__(self, host: str) -> None:
        self._engine = RegistryCalls(host, MAX_QUESTIONS + 2)
        self._questions = Calls("docker-registry", MAX_QUESTIONS)
        self._looks = Calls("docker-copies", 2)
        self._manager: Callable[[], Link] | None = None
        self._lent: list[tuple[str, Login]] = []

    def serve(self, endpoint: Endpoint, manager: Callable[[], Link]) -> None:
        """Answer calls on this endpoint. `manager` returns the link to the node's manager."""
        self._manager = manager
        serve_call(endpoint, COPIES, self._copies)
        serve_call(endpoint, DIGEST, self._digest)
        serve_call(endpoint, CHECK, self._check)

    def close(self) -> None:
        """Close the connections to the engine."""
        self._engine.close()

    @contextmanager
    def lent(self, image: str, payloads: tuple[bytes, ...]) -> Iterator[None]:
        """Within the block, use the login that a manager has sent along, if it has sent one."""
        host = registry_of(image)
        entries = [(host, _login_in(payloads, host))] if payloads else []
        self._lent += entries
        try:
            yield
        finally:
            for entry in entries:
                self._lent.remove(entry)

    async def login_for(self, image: str) -> Login:
        """Return the cluster's present login for the image's registry; empty if it has none."""
        host = registry_of(image)
        if lent := [login for known, login in self._lent if known == host]:
            return lent[-1]
        if self._manager is None:
            return Login()
        try:
            reply = await self._manager().call(Lane.DATA, LOGIN, host, timeout_s=FETCH_TIMEOUT_S)
            return _login_in(reply.payloads, host)
        except MeshswarmError as error:
            return Login(problem=f"the cluster could not be asked for a login: {error.message}")

    async def _copies(self, request: Request) -> Reply:
        images = [_tag(name) for name in codec.decode(b"".join(request.payloads), list[str])]
        return Reply(None, (codec.encode(await self._looks.run(self._engine.copies, images)),))

    async def _digest(self, request: Request) -> Reply:
        image = _tag(request.body)
        login = _login_in(request.payloads, registry_of(image))
        answer = await self._questions.run(self._engine.digest, image, login)
        return Reply(codec.unstructure(answer))

    async def _check(self, request: Request) -> Reply:
        host, credentials = host_of(str(request.body)), _credentials(request.payloads)
        answer = await self._questions.run(self._engine.check, host, credentials)
        return Reply(codec.unstructure(answer))


def _tag(image: object) -> str:
    if not isinstance(image, str) or not is_tag(image):
        raise Invalid(f"{image!r:.100} is not the name of an image")
    return image


def _login_in(payloads: tuple[bytes, ...], host: str) -> Login:
    return Login.of(host, _credentials(payloads)) if payloads else Login()


def _credentials(payloads: tuple[bytes, ...]) -> Credentials:
    try:
        return codec.decode(b"".join(payloads), Credentials, lenient=True)
    except codec.Undecodable:  # its message may quote the content
        raise Invalid("the login is damaged: repeat `meshswarm registry login`") from None
