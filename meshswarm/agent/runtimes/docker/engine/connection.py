"""Connect to a Docker engine, and translate its errors.

All threads share two clients, one for questions and one for changes, which take longer. They are
created when first needed, and again after the engine was unreachable, so that a newer engine's API
version is negotiated. No lock is held during a call: each caller waits only for its own answer.
"""

import contextlib
import threading
from collections.abc import Iterator

import requests
import urllib3
from docker import APIClient, errors

from meshswarm.agent.runtimes.docker.engine.clients import Clients, Traits, clients_of, traits_of
from meshswarm.agent.runtimes.docker.engine.errors import failure_of
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.task import Reason

QUESTION_S = 15.0
"""How long to wait for an answer. An engine at full load takes a second or two."""

CHANGE_S = 60.0
"""How long to wait for a change. A slow engine takes tens of seconds to create a container."""


class EngineConnection:
    """The connection to the engine at `host`; if empty, at DOCKER_HOST or the usual socket."""

    def __init__(self, host: str, pool_size: int) -> None:
        self.host = host
        self._pool_size = pool_size
        self._lock = threading.Lock()
        self._clients: Clients | None = None
        self._traits = Traits()

    def close(self) -> None:
        """Close the connections. The next call opens new ones."""
        with self._lock:
            clients, self._clients = self._clients, None
        if clients is not None:
            clients.close()

    def version(self) -> str:
        """Return the engine's version."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            return str(client.version(api_version=False)["Version"])

    def ping(self) -> None:
        """Ask the engine the cheapest of all questions."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            client.ping()

    def read_traits(self) -> None:
        """Read the engine's abilities again, since a reload of its settings may change them."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            self._traits = traits_of(client.info(), client.api_version)

    @property
    def restores_live(self) -> bool:
        """Return whether the engine had `live-restore` when it was last asked."""
        return self._traits.restores_live

    def traits(self) -> Traits:
        """Return the engine's abilities."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE):
            return self._traits

    @contextlib.contextmanager
    def _questions(self, otherwise: Reason) -> Iterator[APIClient]:
        """Yield the client for questions. Unknown errors become failures with the reason
        `otherwise`."""
        with self._translated(otherwise, QUESTION_S):
            yield self._connected().questions

    @contextlib.contextmanager
    def _changes(self, otherwise: Reason) -> Iterator[APIClient]:
        """Yield the client for changes, with the same treatment of errors."""
        with self._translated(otherwise, CHANGE_S):
            yield self._connected().changes

    @contextlib.contextmanager
    def _translated(self, otherwise: Reason, patience_s: float) -> Iterator[None]:
        try:
            yield
        except errors.APIError as error:
            raise failure_of(str(error.explanation or error), otherwise) from error
        except requests.ReadTimeout as error:
            # Other calls may still get answers, so the connections are kept.
            message = f"the Docker engine gave no answer within {patience_s:g} s"
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message) from error
        except (
            errors.DockerException,
            requests.RequestException,
            urllib3.exceptions.HTTPError,
            OSError,
        ) as error:
            self.close()
            raise RuntimeFailure(
                Reason.RUNTIME_UNAVAILABLE, f"the Docker engine does not answer: {cause_of(error)}"
            ) from error

    def _connected(self) -> Clients:
        """Return the clients. If two threads create them at once, one pair is kept."""
        clients = self._clients
        if clients is not None:
            return clients
        made = clients_of(self.host, self._pool_size, QUESTION_S, CHANGE_S)
        kept: Clients | None = None
        try:
            self._traits = traits_of(made.questions.info(), made.questions.api_version)
            with self._lock:
                self._clients = kept = self._clients or made
        finally:
            if kept is not made:
                made.close()
        return kept


def cause_of(error: BaseException) -> str:
    """Return the message of the innermost error."""
    inner: BaseException | None = error
    while inner is not None:
        error, inner = inner, inner.__cause__ or inner.__context__
    return getattr(error, "strerror", None) or " ".join(str(error).split())[:200]
