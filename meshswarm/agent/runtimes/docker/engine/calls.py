"""Call the engine's API. The calls block, so they belong in threads, and only raise
`RuntimeFailure`."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from attrs import evolve
from docker import errors
from docker.types import CancellableStream
from docker.utils import decode_json_header, version_lt

from meshswarm.agent.init_system import host_shuts_down
from meshswarm.agent.runtimes.docker.containers.spec import archive_of
from meshswarm.agent.runtimes.docker.engine.cli_settings import Login
from meshswarm.agent.runtimes.docker.engine.connection import QUESTION_S, EngineConnection, Made
from meshswarm.agent.runtimes.docker.engine.descriptions import (
    held_of,
    instant_ms,
    is_for_platform,
    oci_platform,
)
from meshswarm.agent.runtimes.docker.engine.errors import failure_of
from meshswarm.agent.runtimes.docker.engine.exec_socket import ExecSocket
from meshswarm.agent.runtimes.docker.engine.streams import frames_of, was_stopped
from meshswarm.agent.runtimes.docker.images.image_engine import message_of, pull
from meshswarm.agent.runtimes.interface import RuntimeFailure, Stats
from meshswarm.agent.task_record import Held
from meshswarm.model.pipe import PipeRequest, WindowSize
from meshswarm.model.task import Reason
from meshswarm.pacing.wall_clock import now_ms

PLATFORM_SINCE = "1.41"
"""The first API version that creates containers for a platform, not only pulls images for one."""

IMAGE_PLATFORM_SINCE = "1.49"
"""The first API version that can inspect one platform of an image with several."""

EVENTS = ["create", "start", "die", "oom", "destroy", "health_status", "pause", "unpause"]
"""The container events to follow, without `exec_*`: each health check causes three of them."""

GO_DIRECTORY, GO_LINK = 1 << 31, 1 << 27
"""The mode bits that mark a directory and a symbolic link in Go, the engine's language."""

Json = dict[str, Any]
type Frames = "CancellableStream[tuple[int, bytes]]"
"""Pieces of a container's output: (1 stdout | 2 stderr, bytes)."""


class Engine(EngineConnection):
    """One Docker engine; `host` is its URL, empty for DOCKER_HOST or the usual socket."""

    def __init__(self, host: str, pool_size: int) -> None:
        super().__init__(host, pool_size)
        self._signalled: set[str] = set()
        """Containers that got a signal from this agent. Nobody need ask who stopped them."""

    # --- containers -------------------------------------------------------------------------------

    def containers(self, filters: dict[str, list[str]]) -> list[Json]:
        """Return short descriptions of containers, including stopped ones."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            found: list[Json] = client.containers(all=True, filters=filters)
            return found

    def inspect(self, container: str) -> Json | None:
        """Return the full description of a container, by id or name; None if it does not exist."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            try:
                found: Json = client.inspect_container(container)
            except errors.NotFound:
                return None
            return found

    def is_running(self, container: str) -> bool:
        """Return whether a container runs, is paused or restarts.

        Lists have the last state that the engine could save, so a full disk leaves them outdated.
        """
        found = self.inspect(container)
        return found is not None and found["State"]["Status"] in ("running", "paused", "restarting")

    def held(self, container: str) -> Held | None:
        """Return the state of a container; None if it is gone or not ours."""
        found = self.inspect(container)
        held = held_of(found) if found else None
        if found is None or held is None or held.exit is None:
            return held
        if held.exit.code != 0 and container in self._signalled:
            return held
        ended_ms = instant_ms(found["State"].get("FinishedAt", ""))
        is_stopped = self._was_stopped(held, (now_ms() - ended_ms) / 1_000 if ended_ms else 0)
        # At a shutdown, systemd signals the containers itself, so the engine has no event of that.
        is_stopped = is_stopped or (held.exit.code == 0 and host_shuts_down())
        return evolve(held, exit=evolve(held.exit, is_stopped=is_stopped))

    def _was_stopped(self, held: Held, ago_s: float) -> bool:
        """Return whether a container that ended was stopped from outside."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            # The SDK's types only allow whole seconds, and the container may have ended more
            # recently.
            past: Any = {"since": "1", "until": f"{time.time_ns() / 1e9:.6f}"}
            events = client.events(decode=True, **past)
            return was_stopped(events, held.runtime_id, held.stop_signal, ago_s)

    def create(self, name: str, config: Json, platform: str | None) -> Made | None:
        """Create a container; return None if the name is taken."""
        with self._changes(Reason.CREATE_FAILED) as client:
            if version_lt(client.api_version, PLATFORM_SINCE):
                platform = None
            try:
                made = client.create_container_from_config(config, name, platform)  # type: ignore[no-untyped-call]
                return Made(str(made["Id"]), tuple(made.get("Warnings") or ()))
            except errors.APIError as error:
                if error.status_code == 409 and "in use" in str(error):
                    return None
                raise

    def sees(self, path: str, image: str) -> bool:
        """Return whether the engine can see this path of our host. The engine must have the
        image."""
        mount = {"Type": "bind", "Source": path, "Target": "/seen", "ReadOnly": True}
        with self._changes(Reason.CREATE_FAILED) as client:
            try:
                made = client.create_container_from_config(  # type: ignore[no-untyped-call]
                    {"Image": image, "Cmd": ["true"], "HostConfig": {"Mounts": [mount]}}
                )
            except errors.APIError as error:
                if "invalid mount config" not in str(error):
                    raise
                return False
            client.remove_container(made["Id"], v=True)
            return True

    def start(self, container: str) -> None:
        """Start a container, unless it runs."""
        with self._changes(Reason.START_FAILED) as client:
            client.start(container)

    def started(self, container: str) -> Held | None:
        """Start a container, unless it runs, and return its state."""
        self.start(container)
        return self.held(container)

    def signal(self, container: str, name: str) -> None:
        """Send this signal. Nothing happens if the container does not run."""
        self._signalled.add(container)
        with self._changes(Reason.STOP_FAILED) as client:
            try:
                client.kill(container, name)
            except errors.NotFound:
                return
            except errors.APIError as error:
                if error.status_code != 409:
                    raise

    def link(self, container: str, links: Mapping[str, str]) -> None:
        """Create symbolic links in a container, by their paths."""
        with self._changes(Reason.MOUNT_FAILED) as client:
            client.put_archive(container, "/", archive_of(links))

    def remove(self, container: str, is_forced: bool = False) -> None:
        """Remove a container with its anonymous volumes. A running one must be forced."""
        self._signalled.discard(container)
        with self._changes(Reason.STOP_FAILED) as client:
            try:
                client.remove_container(container, v=True, force=is_forced)
            except errors.NotFound:
                return
            except errors.APIError as error:
                if error.status_code != 409 or "already in progress" not in str(error):
                    raise

    def stats(self, container: str) -> Stats:
        """Return the present resource use of a running container."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            measured = client.stats(container, stream=False, one_shot=True)
            memory = measured["memory_stats"]
            kinds = memory.get("stats", {})
            cache = kinds.get("total_inactive_file", kinds.get("inactive_file", 0))
            return Stats(
                cpu_ns=measured["cpu_stats"]["cpu_usage"]["total_usage"],
                memory_bytes=max(0, memory.get("usage", 0) - cache),
                pids=measured["pids_stats"].get("current", 0),
            )

    # --- exec sessions and archives ---------------------------------------------------------------

    def open_exec(
        self, container: str, request: PipeRequest, options: Json | None = None
    ) -> tuple[str, ExecSocket]:
        """Start a command in a running container; return the session's id and its connection.

        `options` are further fields of the session, such as its user.
        """
        with self._changes(Reason.START_FAILED) as client:
            window, url = request.window, f"{client.base_url}/v{client.api_version}"
            size = {"ConsoleSize": [window.rows, window.columns]} if window else {}
            config = {
                "Cmd": list(request.argv),
                "AttachStdin": request.has_input,
                "AttachStdout": True,
                "AttachStderr": True,
                "Tty": window is not None,
                "User": request.user,
                "WorkingDir": request.working_dir,
                "Env": list(request.variables),
                **size,
                **(options or {}),
            }
            response = client.post(f"{url}/containers/{container}/exec", json=config)
            if response.status_code >= 400:
                raise failure_of(message_of(response.content), Reason.START_FAILED)
            made = str(response.json()["Id"])
            response = client.post(
                f"{url}/exec/{made}/start",
                json={"Detach": False, "Tty": window is not None, **size},
                headers={"Connection": "Upgrade", "Upgrade": "tcp"},
                stream=True,
            )
            if response.status_code >= 400:
                raise failure_of(message_of(response.content), Reason.START_FAILED)
            connection = ExecSocket(response, has_terminal=window is not None)
        if window is not None:
            self.resize_exec(made, window)  # an engine before API 1.42 ignores the initial size
        return made, connection

    def attach(self, container: str, request: PipeRequest) -> ExecSocket:
        """Return a connection to the input and output of a container that is about to start."""
        with self._changes(Reason.START_FAILED) as client:
            response = client.post(
                f"{client.base_url}/v{client.api_version}/containers/{container}/attach",
                params={"stream": 1, "stdin": int(request.has_input), "stdout": 1, "stderr": 1},
                headers={"Connection": "Upgrade", "Upgrade": "tcp"},
                stream=True,
            )
            if response.status_code >= 400:
                raise failure_of(message_of(response.content), Reason.START_FAILED)
            return ExecSocket(response, has_terminal=request.window is not None)

    def resize(self, container: str, window: WindowSize) -> None:
        """Resize the terminal of a container. Nothing happens if the container has ended."""
        with contextlib.suppress(RuntimeFailure), self._changes(Reason.NONE) as client:
            client.resize(container, height=window.rows, width=window.columns)

    def resize_exec(self, made: str, window: WindowSize) -> None:
        """Resize the terminal of an exec session. Nothing happens if the session has ended."""
        with contextlib.suppress(RuntimeFailure), self._changes(Reason.NONE) as client:
            client.exec_resize(made, height=window.rows, width=window.columns)

    def look_at_exec(self, made: str) -> Json:
        """Return the state of an exec session: Running, Pid, ExitCode."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            state: Json = client.exec_inspect(made)
            return state

    def runs_command(self, container: str, argv: Sequence[str]) -> bool:
        """Return whether an exec session of the container runs this command now."""
        for made in (self.inspect(container) or {}).get("ExecIDs") or ():
            state = self.look_at_exec(made)
            process = state["ProcessConfig"]
            command = [process["entrypoint"], *(process["arguments"] or ())]
            if state["Running"] and command == list(argv):
                return True
        return False

    def stat(self, container: str, path: str) -> Iterator[bytes]:
        """Yield the type of `path`: `directory`, `file`, or nothing if it does not exist."""
        if (mode := self.mode_of(container, path)) is not None:
            yield b"directory" if mode & GO_DIRECTORY else b"file"

    def mode_of(self, container: str, path: str) -> int | None:
        """Return Go's mode bits of `path`, without following a link at its end; None if missing."""
        with self._changes(Reason.NONE) as client:
            url = f"{client.base_url}/v{client.api_version}/containers/{container}/archive"
            response = client.head(url, params={"path": path})
            if response.status_code == 404:
                return None
            if response.status_code >= 400:
                raise failure_of(f"{path}: {response.reason}", Reason.NONE)
            return int(decode_json_header(response.headers["X-Docker-Container-Path-Stat"])["mode"])

    def read_files(self, container: str, path: str, piece_bytes: int) -> Iterator[bytes]:
        """Yield a tar archive of the file or directory at `path`."""
        with self._changes(Reason.NONE) as client:
            pieces, _ = client.get_archive(container, path, chunk_size=piece_bytes)
            yield from pieces

    def write_files(
        self, container: str, path: str, pieces: Callable[[], Iterator[bytes]]
    ) -> Iterator[bytes]:
        """Unpack an archive in the directory `path`; return an empty iterator."""
        with self._changes(Reason.NONE) as client:
            client.put_archive(container, path, pieces())
        return iter(())

    # --- networks ---------------------------------------------------------------------------------

    def networks(self, labels: list[str]) -> list[Json]:
        """Return short descriptions of the networks that have all these labels."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            found: list[Json] = client.networks(filters={"label": labels})
            return found

    def network(self, name: str) -> Json | None:
        """Return a short description of the network with exactly this name, or None."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            return next(
                (network for network in client.networks(names=[name]) if network["Name"] == name),
                None,
            )

    def make_network(self, name: str, fields: Json) -> tuple[str, list[str]]:
        """Create a network, unless its name exists; return its id or "", and all ids by the
        name."""
        with self._changes(Reason.NETWORK_FAILED) as client:
            try:
                made = client.create_network(name, check_duplicate=True, **fields)["Id"]
            except errors.APIError as error:
                if error.status_code != 409 or "already exists" not in str(error):
                    raise
                return "", []
            return made, [
                network["Id"]
                for network in client.networks(names=[name])
                if network["Name"] == name
            ]

    def connect(self, network: str, container: str, endpoint: Json) -> None:
        """Connect a container to a further network. Nothing happens if it is connected already."""
        addresses = endpoint.get("IPAMConfig", {})
        with self._changes(Reason.NETWORK_FAILED) as client:
            try:
                client.connect_container_to_network(
                    container,
                    network,
                    aliases=endpoint["Aliases"],
                    ipv4_address=addresses.get("IPv4Address"),
                    ipv6_address=addresses.get("IPv6Address"),
                    link_local_ips=addresses.get("LinkLocalIPs"),
                    mac_address=endpoint.get("MacAddress"),
                    driver_opt=endpoint.get("DriverOpts"),
                )
            except errors.APIError as error:
                if "already exists in network" not in str(error):
                    raise

    def containers_in(self, network: str) -> list[Json]:
        """Return short descriptions of a network's containers, including stopped ones."""
        # By name, since a created container has no network id yet.
        return self.containers({"network": [network]})

    def drop_network(self, network: str) -> None:
        """Remove a network, unless a container is in it."""
        with self._changes(Reason.NETWORK_FAILED) as client:
            try:
                client.remove_network(network)
            except errors.NotFound:
                return
            except errors.APIError as error:
                if error.status_code != 403:  # in use
                    raise

    # --- images and volumes -----------------------------------------------------------------------

    def has_image(self, image: str, platform: str | None) -> bool:
        """Return whether the engine has the image, for this platform if one is given."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            asks = platform is not None and not version_lt(client.api_version, IMAGE_PLATFORM_SINCE)
            query = {"platform": json.dumps(oci_platform(platform))} if platform and asks else {}
            url = f"{client.base_url}/v{client.api_version}/images/{image}/json"
            response = client.get(url, params=query)
            if response.status_code == 404:
                return False
            if response.status_code >= 400:
                raise failure_of(message_of(response.content), Reason.RUNTIME_UNAVAILABLE)
            return asks or platform is None or is_for_platform(response.json(), platform)

    def image(self, name: str) -> Json | None:
        """Return the full description of an image; None if the engine does not have it."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            try:
                found: Json = client.inspect_image(name)  # type: ignore[no-untyped-call]
            except errors.NotFound:
                return None
            return found

    def volume(self, name: str) -> Json | None:
        """Return the description of a volume; None if it does not exist."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            try:
                found: Json = client.inspect_volume(name)
            except errors.NotFound:
                return None
            return found

    def volumes(self, labels: list[str], is_idle: bool) -> list[Json]:
        """Return the volumes with all these labels; with `is_idle`, only those without a
        container."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            filters: dict[str, Any] = {"label": labels} | (
                {"dangling": ["true"]} if is_idle else {}
            )
            return client.volumes(filters=filters)["Volumes"] or []

    def add_volume(self, name: str, labels: dict[str, str] | None = None) -> None:
        """Create a plain volume, unless it exists."""
        with self._changes(Reason.MOUNT_FAILED) as client:
            client.create_volume(name, labels=labels)

    def drop_volume(self, name: str) -> None:
        """Remove a volume, unless a container has it."""
        with self._changes(Reason.MOUNT_FAILED) as client:
            try:
                client.remove_volume(name)
            except errors.NotFound:
                return
            except errors.APIError as error:
                if error.status_code != 409:  # in use
                    raise

    def pull(
        self,
        image: str,
        platform: str | None,
        given_up: Callable[[], bool],
        is_here: bool,
        of_cluster: Login | None = None,
    ) -> None:
        """Pull an image with the cluster's or the host's login; stop once `given_up` is true."""
        with self._changes(Reason.PULL_FAILED) as client:
            pull(client, image, platform, given_up, is_here=is_here, of_cluster=of_cluster)

    # --- streams ----------------------------------------------------------------------------------

    def events(self, filters: dict[str, list[str]]) -> CancellableStream[Json]:
        """Return the stream of new container events. Close it from another thread to end it."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            chosen = {"type": ["container"], "event": EVENTS, **filters}
            stream: CancellableStream[Json] = client.events(decode=True, filters=chosen)
            return stream

    def logs(
        self,
        container: str,
        *,
        has_terminal: bool,
        follow: bool,
        tail: int | None,
        since_ms: int,
    ) -> Frames:
        """Return a container's output, with a timestamp before each line."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            response = client.get(
                f"{client.base_url}/v{client.api_version}/containers/{container}/logs",
                params={
                    "stdout": 1,
                    "stderr": 1,
                    "timestamps": 1,
                    "follow": int(follow),
                    "tail": "all" if tail is None else tail,
                    "since": f"{since_ms // 1000}.{since_ms % 1000:03}",
                },
                stream=True,
                timeout=(QUESTION_S, None),
            )
            if response.status_code >= 400:
                message = message_of(response.content)
                raise failure_of(message, Reason.RUNTIME_UNAVAILABLE)
            frames = frames_of(response, has_terminal=has_terminal, follow=follow)
            return CancellableStream(frames, response)
