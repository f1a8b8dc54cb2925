"""Connect to the engine that the `docker` command of this host would use."""

import hashlib
import json
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from docker import errors
from docker.utils import parse_repository_tag
from docker.utils.config import load_general_config

from meshswarm.agent.runtimes.docker.engine.cli_settings import default_address
from meshswarm.agent.runtimes.docker.engine.connection import cause_of, clients_of
from meshswarm.errors import Invalid, MeshswarmError

ENGINE_S = 60.0
"""How long the engine may take to answer a question."""


def context_variables() -> dict[str, str]:
    """Return the chosen Docker context as DOCKER_HOST and its variables for TLS.

    There are none for the default context, or if DOCKER_HOST is set.
    """
    name = os.environ.get("DOCKER_CONTEXT") or load_general_config().get("currentContext")
    if os.environ.get("DOCKER_HOST") or not name or name == "default":
        return {}
    contexts = Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker", "contexts")
    key = hashlib.sha256(str(name).encode()).hexdigest()
    try:
        engine = json.loads((contexts / "meta" / key / "meta.json").read_bytes())["Endpoints"]
        found = {"DOCKER_HOST": engine["docker"]["Host"]}
    except (OSError, ValueError, KeyError, TypeError) as error:
        message = f"the Docker context {name} is missing or damaged"
        raise Invalid(message, hint="docker context ls") from error
    if (keys := contexts / "tls" / key / "docker").is_dir():
        found["DOCKER_CERT_PATH"] = str(keys)
        found["DOCKER_TLS_VERIFY"] = "" if engine["docker"].get("SkipTLSVerify") else "1"
    return found


def use_docker_context() -> None:
    """Let all later connections of this process follow the Docker context, as the SDK does not."""
    os.environ.update(context_variables())


class ClientEngine:
    """A connection to the client's engine. All calls block."""

    def __init__(self) -> None:
        use_docker_context()
        self._host = default_address()
        with self._translated():
            self._clients = clients_of("", 2, ENGINE_S, ENGINE_S)
            self.api: Any = self._clients.questions
            self.platform = "{Os}/{Arch}".format_map(self.api.version())

    def close(self) -> None:
        """Close the connection."""
        self._clients.close()

    def id_of(self, name: str) -> str:
        """Return the id of an image."""
        with self._translated():
            return str(self.api.inspect_image(name)["Id"])

    def holder_of(self, name: str) -> str:
        """Return the id of the image with this name; empty if there is no such image."""
        with self._translated(), suppress(errors.NotFound):
            return str(self.api.inspect_image(name)["Id"])
        return ""

    def tag(self, image_id: str, name: str) -> None:
        """Give an image a name."""
        with self._translated():
            self.api.tag(image_id, *parse_repository_tag(name))

    @contextmanager
    def giving_back(self, image_id: str, name: str) -> Iterator[None]:
        """Give an image its name back after the block, in which a build may take that name."""
        # A containerd store forgets an image at once when a build takes its last name.
        spare = f"meshswarm-during-build:{secrets.token_hex(4)}"
        self.tag(image_id, spare)
        try:
            yield
        finally:
            self.tag(image_id, name)
            with self._translated():
                self.api.remove_image(spare, noprune=True)

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except errors.APIError as error:
            raise MeshswarmError(f"the engine at {self._host}: {error.explanation}") from error
        except (errors.DockerException, OSError) as error:
            cause = str(error) if self._host.startswith("ssh:") else cause_of(error)
            raise MeshswarmError(
                f"a build needs a Docker engine, and none answers at {self._host}: {cause}",
                hint="start Docker, or let a node build: meshswarm up -d --build-on auto",
            ) from error
