"""End what a node has started on its host: processes, containers and networks."""

import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from meshswarm.agent.files.files_dir import FilesRoot, home_of
from meshswarm.agent.runtimes.docker.engine.cli_settings import USUAL_SOCKET, default_address
from meshswarm.agent.runtimes.process import runtime
from meshswarm.dev.layout import NodeFiles
from meshswarm.errors import MeshswarmError
from meshswarm.formats.wording import plain_text
from meshswarm.model.service import RuntimeKind
from meshswarm.settings import load_settings
lazy from meshswarm.agent.runtimes.docker.containers.spec import own_filter
lazy from meshswarm.agent.runtimes.docker.engine.calls import Engine

ENGINE_CALLS = 8
"""The number of containers that are ended at the same time."""

USUAL = USUAL_SOCKET
PATIENCE_S = 1.0


class Remains:
    """The processes and containers of one node.

    The constructor does everything that takes time, so that `end` is quick.
    """

    def __init__(self, node: NodeFiles) -> None:
        self._agent_dir = node.state / "agent"
        self._settings = load_settings(node.config, {})
        agent = self._settings.agent
        has_engine = RuntimeKind.DOCKER in agent.runtimes
        self._engine = _engine(agent.docker_host) if has_engine else None

    def end(self, *, remove: bool) -> int:
        """Kill the node's processes and containers, and return their number.

        `remove` also removes the dead containers.
        """
        ended = runtime.kill_all(self._agent_dir)
        agent = self._settings.agent
        FilesRoot(home_of(agent.files_dir), self._settings.me.id).forget()
        if self._engine is None:
            return ended
        try:
            return ended + self._end_containers(self._engine, remove=remove)
        except MeshswarmError as error:
            self._warn_of("containers", error)
            return ended
        finally:
            self._engine.close()

    def remove_networks(self) -> None:
        """Remove the node's networks. An engine has addresses for about thirty only.

        Networks that containers are in stay.
        """
        if self._engine is None:
            return
        ours = own_filter(self._settings.cluster.id, self._settings.me.id)
        try:
            for network in self._engine.networks(ours["label"]):
                self._engine.drop_network(network["Id"])
        except MeshswarmError as error:
            self._warn_of("networks", error)
        finally:
            self._engine.close()

    def _end_containers(self, engine: Engine, *, remove: bool) -> int:
        found = engine.containers(own_filter(self._settings.cluster.id, self._settings.me.id))
        running = [each["Id"] for each in found if each["State"] != "exited"]
        with ThreadPoolExecutor(ENGINE_CALLS, thread_name_prefix="end-containers") as pool:
            list(pool.map(lambda container: engine.signal(container, "SIGKILL"), running))
            if remove:
                list(pool.map(lambda each: engine.remove(each["Id"]), found))
        return len(running)

    def _warn_of(self, left: str, error: MeshswarmError) -> None:
        name, why = self._settings.node.name, plain_text(error.message)
        sys.stderr.write(f"warning: {left} of {name} may be left: {why}\n")


def _engine(host: str) -> Engine:
    return Engine(host, ENGINE_CALLS)


def end_all(nodes: list[NodeFiles]) -> int:
    """End and remove the processes, containers and networks of these nodes.

    Return how many processes and containers ran.
    """
    remains = [Remains(node) for node in nodes]
    ended = sum(other_remains.end(remove=True) for other_remains in remains)
    for other in remains:  # nodes may have shared them
        other.remove_networks()
    return ended


def answers() -> bool:
    """Return whether the engine at $DOCKER_HOST, or else at the usual address, answers a ping."""
    url = urlsplit(default_address())
    try:
        with _dialed(url.scheme, url.path, url.hostname, url.port) as connection:
            connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
            return b" 200 " in connection.recv(64)
    except OSError:
        return False


def _dialed(scheme: str, path: str, host: str | None, port: int | None) -> socket.socket:
    if scheme != "unix":
        return socket.create_connection((host or "localhost", port or 2375), timeout=PATIENCE_S)
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(PATIENCE_S)
    try:
        connection.connect(path)
    except OSError:
        connection.close()
        raise
    return connection


def left_in_words(number: int) -> str:
    """Return the result of `end_all` in words."""
    return "1 process or container" if number == 1 else f"{number} processes and containers"
