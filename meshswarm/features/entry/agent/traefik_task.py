"""Talk with one running Traefik: write its files, signal it, and read its answer."""

import asyncio
import json
import re
import secrets
from collections.abc import Collection, Mapping
from http import HTTPStatus
from pathlib import Path

from attrs import Factory, frozen

from meshswarm.agent.last_line import quotable
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.errors import Unavailable
from meshswarm.features.entry.agent.document import TOKEN_HEADER, metrics_file, version_file
from meshswarm.features.entry.decide.traefik import AGENT_HOST, START_FILE, STARTED
from meshswarm.ids import TaskId
lazy from meshswarm.cluster.outbound import http_client

LOAD_S = 20.0
"""How long Traefik has to accept or refuse a document."""

ASK_S = 5.0
MAX_ANSWER_BYTES = 64 << 20

LOG_LINES = (200, 50_000)
"""How many lines are searched for a refusal, at first and at most. An access log may hide it."""

CERTIFICATES = "certificates.yml"

_DISABLED = "/api/http/routers?status=disabled&per_page=200"

_REFUSAL = re.compile(r'"error":"[^"]*?/([\w-]+\.yml): ((?:[^"\\]|\\.){0,300})')
"""The file and the reason in a line of the log. A long line is cut, so it is not read as JSON."""


@frozen(kw_only=True)
class TraefikAnswer:
    """Traefik's answer to a document."""

    refused: Mapping[str, str] = Factory(dict)
    """Its words about each file that it cannot read. It then keeps the former document."""
    disabled: Mapping[str, str] = Factory(dict)
    """Its words about each router that does not work. All others are in force."""


class TraefikTask:
    """A task of the entry on this node. `address` leads to its port for plain HTTP."""

    def __init__(
        self, task_id: TaskId, runtime: Runtime, folder: Path, address: tuple[str, int]
    ) -> None:
        self.folder = folder
        self.address = address
        self._task_id = task_id
        self._runtime = runtime
        self._token = ""
        self._metrics_token = secrets.token_hex(16)

    async def has_started(self) -> bool:
        """Return whether Traefik has read its files once, and can be signalled."""
        status, _ = await self._ask("")
        return status == STARTED

    async def has_lost_document(self) -> bool:
        """Return whether Traefik answers, but not from the last document that it accepted."""
        status, _ = await self._ask(self._token)
        return status == STARTED

    async def metrics(self) -> str:
        """Return the page of metrics. Raises `Unavailable`."""
        status, body = await self._ask(self._metrics_token, "/metrics")
        if status == STARTED:
            raise Unavailable("its Traefik has no metrics; `meshswarm entry enable` adds them")
        if status != HTTPStatus.OK:
            raise Unavailable("its Traefik does not answer with metrics")
        return body.decode(errors="replace")

    async def load(self, files: Mapping[str, bytes]) -> TraefikAnswer:
        """Replace the document. `CERTIFICATES` stays if it is not among the files.

        :raises MeshswarmError: if Traefik cannot be signalled, or does not answer.
        :raises OSError: if the files cannot be written.
        """
        token = self._token = secrets.token_hex(16)
        await asyncio.to_thread(self._write, files, token)
        try:
            async with asyncio.timeout(LOAD_S):
                await self._runtime.signal(self._task_id, "SIGHUP")
                return await self._verdict(token, files)
        except TimeoutError:
            raise Unavailable(f"Traefik has not taken its routes within {LOAD_S:g} s") from None

    async def _verdict(self, token: str, names: Collection[str]) -> TraefikAnswer:
        pause_s, lines = 0.01, LOG_LINES[0]
        while True:
            await asyncio.sleep(pause_s)
            status, body = await self._ask(token)
            if status == HTTPStatus.OK:
                return TraefikAnswer(disabled=_disabled(body))
            if not status:
                raise Unavailable("Traefik does not answer")
            if pause_s > 0.05:  # most documents are in force by then
                if refused := await self._refusals(names, lines):
                    return TraefikAnswer(refused=refused)
                lines = min(2 * lines, LOG_LINES[1])
            pause_s = min(1.5 * pause_s, 0.2)

    def _write(self, files: Mapping[str, bytes], token: str) -> None:
        """Write the version's file last and under a new name: whoever sees it sees all others."""
        files = {**files, "metrics.yml": metrics_file(self._metrics_token)}
        for name, content in files.items():
            replace_file(self.folder / name, content)
        for path in self.folder.glob("*.yml"):
            if path.name not in files and path.name not in (START_FILE, CERTIFICATES):
                path.unlink()
        replace_file(self.folder / f"version-{secrets.token_hex(4)}.yml", version_file(token))

    async def _ask(self, token: str, path: str = _DISABLED) -> tuple[int, bytes]:
        """Ask for a page, by default of the routers that do not work. The status is 0 if there is
        no answer."""
        headers = {"Host": AGENT_HOST, TOKEN_HEADER: token}
        try:
            async with asyncio.timeout(ASK_S):
                return await http_client.get(
                    self.address, path, headers, most_bytes=MAX_ANSWER_BYTES
                )
        except http_client.FAILURES:
            return 0, b""

    async def _refusals(self, names: Collection[str], lines: int) -> dict[str, str]:
        """Return what the log says about these files. An old line is as good as a new one, since
        a file's name changes with its labels."""
        groups = self._runtime.logs(self._task_id, follow=False, tail=lines, since_ms=0)
        return {
            found[1]: quotable(found[2].replace('\\"', '"'))
            async for group in groups
            for line in group
            if '"providerName":"file"' in line.text and (found := _REFUSAL.search(line.text))
            if found[1] in names and not found[2].startswith("error reading")
        }


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file in one step, unless it has this content. Its folders keep other users out."""
    if not path.exists() or path.read_bytes() != content:
        temporary = path.with_name(".new")
        temporary.write_bytes(content)
        temporary.chmod(0o644)
        temporary.replace(path)


def _disabled(body: bytes) -> dict[str, str]:
    try:
        routers = list(json.loads(body))
    except (ValueError, TypeError) as fault:
        raise Unavailable(f"the answer of Traefik's API cannot be read: {fault}") from None
    found = {}
    for router in routers:
        match router:
            case {"name": str() as name, "error": [str() as error, *_]}:
                found[name] = quotable(error)
    return found
