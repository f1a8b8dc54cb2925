"""Carry out one build through the engine's API, with BuildKit or the classic builder."""

import base64
import io
import json
import os
import re
import tarfile
import threading
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from typing import IO, Any

import urllib3
from attrs import Factory, define, evolve
from docker import APIClient, auth, errors
from docker.types import CancellableStream
from docker.utils import parse_repository_tag, version_lt

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine import streams
from meshswarm.agent.runtimes.docker.engine.cli_settings import login_for, proxies_for
from meshswarm.agent.runtimes.docker.engine.connection import (
    Clients,
    cause_of,
    clients_of,
    has_containerd_store,
)
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.features.builds.agent.dockerfile import plain_images, renamed
from meshswarm.formats.text_codes import ENGINE_SILENT, ENGINE_STOPPED
from meshswarm.formats.wording import plain_text
from meshswarm.model.build import OWN_NETWORKS, Recipe, name_on_node

Lines = Generator[list[str]]

MAX_DOCKERFILE_BYTES = 1 << 20

LIMITS_SINCE = "1.42"
"""The first version of the API in which BuildKit applies `shm_size` and `ulimits` (engine 23)."""

_UNSUPPORTED = re.compile(
    r"no active session|no http response from session|build-context-\w+|buildkit not supported|"
    "subdir not supported yet"
)
_NEEDS_LOGIN = re.compile(r"401 Unauthorized|pull access denied|failed to authorize|no basic auth")


class EngineBuild:
    """A build of `recipe` from the tar archive `context`. `logins` go before those of this host."""

    def __init__(self, api: APIClient, recipe: Recipe, context: IO[bytes], logins: Logins) -> None:
        self.image_id = ""
        """The engine's id of the image, once `run` has ended."""
        self._api: Any = api  # the SDK has no public call for BuildKit
        self._recipe = recipe
        self._context = context
        self._logins = logins
        self._is_cancelled = threading.Event()
        self._answer: CancellableStream[bytes] | None = None

    async def run(self) -> AsyncGenerator[list[str]]:
        """Yield the lines of the output. Closing the generator cancels the build.

        :raises MeshswarmError: with the last lines of the failing step as details.
        """
        calls, work = Calls("build", 1), self._translated()
        try:
            while (lines := await calls.run(next, work, None)) is not None:
                if lines:
                    yield lines
        finally:
            self._is_cancelled.set()
            if (answer := self._answer) is not None:
                with suppress(errors.DockerException):  # over SSH it ends with the connection
                    streams.end(answer)

    def _translated(self) -> Lines:
        try:
            yield from self._work()
        except (errors.DockerException, urllib3.exceptions.HTTPError, OSError, ValueError) as error:
            # The error's own text may have the URL, and so the values of `args`.
            cause = cause_of(error)
            raise MeshswarmError(f"{ENGINE_STOPPED}answering: {cause}") from error

    def _work(self) -> Lines:
        version, recipe = self._api.version(), self._recipe
        self._recipe = recipe = evolve(recipe, args={**proxies_for(""), **recipe.args})
        warnings: list[str] = []
        own = logins_for((*recipe.bases, *recipe.cache_from), warnings.append)
        self._logins = {**(all_logins(warnings.append) if recipe.remote else own), **self._logins}
        yield warnings
        yield from self._pull_images()
        why = why_classic(recipe, version["ApiVersion"])
        if os.environ.get("DOCKER_BUILDKIT") == "0":
            why = "DOCKER_BUILDKIT is 0"
        output = BuildOutput()
        if not why:
            if not recipe.remote and has_containerd_store(self._api.info()):
                use_local_bases(self._api, recipe, self._context)
            yield from self._build(output, is_classic=False)
            why = output.error if classic_may_help(recipe, output.error) else ""
        if why:
            yield [f"using the classic builder: {why}"]
            output = BuildOutput()
            yield from self._build(output, is_classic=True)
        if output.error or not output.image_id:
            message = output.error or f"{ENGINE_STOPPED}before the build had ended"
            raise MeshswarmError(message, details=output.failing_step())
        self.image_id = output.image_id

    def _pull_images(self) -> Lines:
        """Pull what the build needs, since BuildKit cannot log in without a session."""
        recipe = self._recipe
        for image in dict.fromkeys((*recipe.bases, *recipe.cache_from)):
            platform = self._platform_of(image)
            fits = platform and (not recipe.platform or f"{recipe.platform}/".startswith(platform))
            if fits and not recipe.pull:
                continue
            yield [f"pulling {image}"]
            error = self._pull(image)
            if error and image in recipe.bases and (recipe.pull or not platform):
                raise MeshswarmError(
                    f"the base image {image} cannot be pulled: {error}",
                    hint="check its name; a private registry needs `docker login` on this host",
                )
            if error:
                yield [f"warning: {image} cannot be pulled: {error}"]

    def _platform_of(self, image: str) -> str:
        """Return the platform of an image as `OS/ARCH/`; empty if the engine lacks the image."""
        try:
            found = self._api.inspect_image(image)
        except errors.APIError:
            return ""
        return f"{found['Os']}/{found['Architecture']}/"

    def _pull(self, image: str) -> str:
        """Pull an image, and return the engine's error, if any."""
        name, tag = parse_repository_tag(image)
        query = {"fromImage": name, "tag": tag or "latest", "platform": self._recipe.platform}
        login = auth.encode_header(dict(self._logins.get(registry_of(image), {})))
        output = BuildOutput()
        for message in self._post("/images/create", query, {"X-Registry-Auth": login}):
            list(output.lines(message))
        return output.error

    def _build(self, output: BuildOutput, *, is_classic: bool) -> Lines:
        headers = {
            "Content-Type": b"application/x-tar",
            "X-Registry-Config": auth.encode_header(dict(self._logins)),
        }
        self._context.seek(0)
        body = None if self._recipe.remote else self._context
        query = parameters_of(self._recipe, is_classic=is_classic)
        for message in self._post("/build", query, headers, body):
            yield list(output.lines(message))
        yield list(output.unfinished())

    def _post(
        self,
        path: str,
        query: Mapping[str, object],
        headers: Mapping[str, bytes],
        body: IO[bytes] | None = None,
    ) -> Iterator[Mapping[str, Any]]:
        """Yield the messages of the answer. There is no time limit, as steps may be silent."""
        url = self._api._url(path)
        with closing(self._api.post(url, body, params=query, headers=headers, stream=True)) as got:
            self._answer = answer = CancellableStream(got.iter_lines(None), got)
            if self._is_cancelled.is_set():
                return
            if not got.ok:
                yield {"error": got.json()["message"]}
                return
            yield from (json.loads(line) for line in answer if line)


def node_engine(host: str, timeout_s: float) -> Clients:
    """Connect to a node's engine. A build has its own connections, so no task waits for one."""
    try:
        return clients_of(host, 1, timeout_s, timeout_s)
    except (errors.DockerException, OSError) as error:
        raise MeshswarmError(f"{ENGINE_SILENT}: {cause_of(error)}") from error


# With a containerd store, BuildKit asks the registry first if the build comes through the engine's
# API. So each base gets a further name that no registry has, and the Dockerfile uses that name.
def use_local_bases(api: Any, recipe: Recipe, context: IO[bytes]) -> None:
    """Append the changed Dockerfile to the archive, where it replaces the first one. It blocks."""
    try:
        context.seek(0)
        with tarfile.open(fileobj=context, mode="r:") as archive:
            entry = archive.getmember(recipe.dockerfile)
            file = archive.extractfile(entry) if entry.isfile() else None
            if file is None or entry.size > MAX_DOCKERFILE_BYTES:
                return
            text = file.read().decode("utf-8-sig", errors="surrogateescape")
        names = _further_names(api, plain_images(text, recipe.args))
        if not names:
            return
        data = renamed(text, recipe.args, names).encode(errors="surrogateescape")
        entry.size = len(data)
        context.seek(0)
        with tarfile.open(fileobj=context, mode="a", format=tarfile.GNU_FORMAT) as archive:
            archive.addfile(entry, io.BytesIO(data))
        context.flush()
    except (tarfile.TarError, KeyError) as error:
        raise Invalid(f"the context is not an archive with {recipe.dockerfile}: {error}") from error


def _further_names(api: Any, images: set[str]) -> dict[str, str]:
    """Name the images that the engine has, unless their names can mean only one image."""
    names = {}
    for image in images:
        if "@" in image or ".invalid/" in image:
            continue
        try:
            image_id = api.inspect_image(image)["Id"]
        except errors.APIError:  # the builder reports a base that it cannot get either
            continue
        names[image] = name_on_node("", image)
        api.tag(image_id, *parse_repository_tag(names[image]))
    return names


def why_classic(recipe: Recipe, api_version: str) -> str:
    """Return why BuildKit would not do what the recipe says; empty if it would."""
    if recipe.network not in (*OWN_NETWORKS, "host"):
        return f"BuildKit cannot join the network {recipe.network}"
    if (recipe.shm_size or recipe.ulimits) and version_lt(api_version, LIMITS_SINCE):
        return "BuildKit applies `shm_size` and `ulimits` only since Docker 23"
    return ""


def classic_may_help(recipe: Recipe, error: str) -> bool:
    """Return whether BuildKit failed for a reason that the classic builder does not have.

    BuildKit asks for logins through a session, which only buildx offers. In Docker 20.10 it also
    cannot build a folder of a Git repository.
    """
    if "exit code" in error or "secret" in error or "ssh" in error.lower():
        return False
    return bool(_UNSUPPORTED.search(error) or (recipe.remote and _NEEDS_LOGIN.search(error)))


def parameters_of(recipe: Recipe, *, is_classic: bool) -> dict[str, object]:
    """Return the query of `POST /build`."""
    limits = [{"Name": k, "Soft": soft, "Hard": hard} for k, (soft, hard) in recipe.ulimits.items()]
    found = {
        "version": "1" if is_classic else "2",
        "t": list(recipe.names),
        "remote": recipe.remote,
        "dockerfile": recipe.dockerfile,
        "target": recipe.target,
        "platform": recipe.platform,
        "buildargs": json.dumps(dict(recipe.args)),
        "labels": json.dumps(dict(recipe.labels)),
        "cachefrom": recipe.cache_from and json.dumps(recipe.cache_from),
        "nocache": recipe.no_cache,
        # The bases of other builds are pulled beforehand.
        "pull": recipe.pull and bool(recipe.remote),
        "networkmode": recipe.network,
        "extrahosts": list(recipe.extra_hosts),
        "shmsize": recipe.shm_size,
        "ulimits": limits and json.dumps(limits),
        "forcerm": True,
    }
    return {key: value for key, value in found.items() if value}


# --- turning the engine's messages into lines for people, and into a result -----------------------

TAIL_LINES = 20
"""How many lines of the failing step an error repeats."""

MAX_LINE = 4_096
"""Longer lines are split."""

# Field numbers in BuildKit's api/services/control/control.proto.
_VERTEXES, _LOGS, _WARNINGS = 1, 3, 4  # StatusResponse
_DIGEST, _NAME, _CACHED, _STARTED, _ERROR = 1, 3, 4, 5, 7  # Vertex
_TEXT = 4  # VertexLog
_SHORT = 3  # VertexWarning


def printable(data: bytes) -> str:
    """Return a line without colours and control characters."""
    return plain_text(data.decode(errors="replace").replace("\n", "").replace("\r", ""))


@define
class BuildStep:
    """A step of a build, with the end of its output."""

    number: int = 0
    name: str = ""
    is_cached: bool = False
    rest: bytes = b""
    """A line whose end has not come yet."""
    tail: deque[str] = Factory(lambda: deque(maxlen=TAIL_LINES))

    def lines(self, data: bytes) -> Iterator[str]:
        """Yield the lines that end in `data`."""
        *whole, self.rest = re.split(rb"[\r\n]", self.rest + data)
        if len(self.rest) > MAX_LINE:
            whole.append(self.rest)
            self.rest = b""
        for line in whole:
            for at in range(0, len(line), MAX_LINE):
                if text := printable(line[at : at + MAX_LINE]).rstrip():
                    self.tail.append(text)
                    yield f"#{self.number} {text}" if self.number else text


class BuildOutput:
    """Reads the answer to `POST /build`, of BuildKit or of the classic builder."""

    def __init__(self) -> None:
        self.image_id = ""
        self.error = ""
        self._steps: dict[bytes, BuildStep] = {}
        self._classic = self._failed = BuildStep()

    def lines(self, message: Mapping[str, Any]) -> Iterator[str]:
        """Take in a message, and yield the lines to show."""
        aux = message.get("aux")
        if error := message.get("errorDetail", {}).get("message") or message.get("error"):
            self.error = printable(" ".join(error.split()).encode())[:MAX_LINE]
        elif message.get("id") == "moby.buildkit.trace":
            yield from self._trace(_fields(base64.b64decode(aux or "")))
        elif isinstance(aux, dict):
            self.image_id = aux.get("ID", self.image_id)
        elif re.match(r"Step \d+/\d+ : ", text := message.get("stream", "")):
            self._classic = self._failed = BuildStep(name=printable(text.encode()))
            yield self._classic.name
        else:
            yield from self._classic.lines(text.encode())

    def unfinished(self) -> Iterator[str]:
        """Yield the lines without an end, once nothing more will come."""
        for step in (self._classic, *self._steps.values()):
            yield from step.lines(b"\n")

    def failing_step(self) -> list[str]:
        """Return the name of the step that failed, and its last lines."""
        return [self._failed.name, *self._failed.tail] if self._failed.name else []

    def _trace(self, status: Mapping[int, list[bytes]]) -> Iterator[str]:
        for vertex in map(_fields, status[_VERTEXES]):
            if vertex[_STARTED] or vertex[_ERROR]:
                yield from self._vertex(vertex)
        for log in map(_fields, status[_LOGS]):
            yield from self._step(log).lines(b"".join(log[_TEXT]))
        for warning in map(_fields, status[_WARNINGS]):
            yield f"warning: {printable(b''.join(warning[_SHORT]))}"

    def _vertex(self, vertex: Mapping[int, list[bytes]]) -> Iterator[str]:
        name, error = printable(b"".join(vertex[_NAME])), b"".join(vertex[_ERROR])
        if name.startswith(("[internal]", "copy /context")) and not error:
            return
        step = self._step(vertex)
        if not step.name:
            step.name = name
            yield f"#{step.number} {name}"
        if vertex[_CACHED] and not step.is_cached:
            step.is_cached = True
            yield f"#{step.number} CACHED"
        # The steps that ran beside the failing one end with an error too.
        if error and not self._failed.name and b"context canceled" not in error:
            self._failed = step

    def _step(self, message: Mapping[int, list[bytes]]) -> BuildStep:
        return self._steps.setdefault(b"".join(message[_DIGEST]), BuildStep(len(self._steps) + 1))


def _fields(data: bytes) -> Mapping[int, list[bytes]]:
    """Return the undecoded values of a protobuf message by their field numbers."""
    found: dict[int, list[bytes]] = defaultdict(list)
    at = 0
    while at < len(data):
        key, start = _varint(data, at)
        match key & 7:
            case 0:
                _, at = _varint(data, start)
            case 2:
                length, start = _varint(data, start)
                at = start + length
            case fixed:
                at = start + (8 if fixed == 1 else 4)
        found[key >> 3].append(data[start:at])
    return found


def _varint(data: bytes, start: int) -> tuple[int, int]:
    """Return the number at `start`, and where it ends."""
    value = 0
    for index, byte in enumerate(data[start : start + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, start + index + 1
    raise ValueError("BuildKit's progress message is cut short")


# --- this host's registry logins for the images that a build pulls --------------------------------

Logins = Mapping[str, Mapping[str, str]]
"""Logins as the engine's API takes them, by registry."""


def registry_of(image: str) -> str:
    """Return the name by which the engine looks up the login for an image."""
    try:
        registry: str = auth.resolve_repository_name(image)[0]
    except errors.InvalidRepository as error:
        raise Invalid(f"`{image:.200}` is not a valid name of an image") from error
    return auth.INDEX_URL if registry == auth.INDEX_NAME else registry


def logins_for(images: Iterable[str], warn: Callable[[str], None]) -> Logins:
    """Return the logins for the registries of these images, and no others."""
    found = {}
    for registry, image in {registry_of(image): image for image in images}.items():
        login = login_for(image)
        if login.problem:
            warn(f"warning: {registry}: {login.problem}")
        if login.header:
            fields = json.loads(base64.urlsafe_b64decode(login.header))
            found[registry] = {key: value for key, value in fields.items() if value}
    return found


def all_logins(warn: Callable[[str], None]) -> Logins:
    """Return all logins, for a Dockerfile that only the engine reads."""
    config = auth.load_config()
    hosts = [auth.convert_to_hostname(key) for key in (*config.auths, *config.cred_helpers)]
    return logins_for((f"{host}/any" for host in hosts), warn)
