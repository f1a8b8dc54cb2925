"""Create, list, inspect, relabel and remove configs and secrets."""

import asyncio
import base64
import re
from collections.abc import Iterator, Mapping

from attrs import frozen
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.api.access import LOOKING
from meshswarm.api.docker.bodies import LABELS, Json, head, json_of, list_reply, reply
from meshswarm.api.docker.endpoint import (
    Filters,
    client_for,
    endpoint,
    filters_of,
    find,
    object_version,
    out_of_sequence,
    rpc_error,
    state_for,
)
from meshswarm.api.docker.specs.shape import DRIVER, file_id
from meshswarm.api.exchange import MAX_BODY_BYTES
from meshswarm.client import Client
from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.errors import Conflict, Invalid
from meshswarm.formats import placeholders
from meshswarm.ids import Version
from meshswarm.model.file import TEMPLATING, Config, FileKind, Secret
from meshswarm.store.commands import PutConfig, PutSecret
from meshswarm.store.handlers.configs import MAX_CONFIG_BYTES
from meshswarm.store.topics.docker_objects import ReleaseFile
from meshswarm.store.view import Table, View

IDS_IN_A_TURN = 500
"""How many ids a search computes before the manager's other work gets a turn."""

_IN_BASE64 = MAX_BODY_BYTES * 4 // 3
"""Docker applies its limit for a request after it has decoded the content."""

_SHAPE = {"Name": str, "Labels": LABELS, "Data": str, "Driver": DRIVER, "Templating": DRIVER}
_NAME = re.compile(r"[a-zA-Z0-9]([-_.a-zA-Z0-9]{0,62}[a-zA-Z0-9])?")


@frozen
class Files:
    """The endpoints for one kind of files."""

    kind: FileKind

    def routes(self) -> list[Route]:
        """Return the endpoints."""
        path = f"/{self.kind.value}s"
        return [
            endpoint("GET", path, self.search),
            endpoint("POST", f"{path}/create", self.create),
            endpoint("GET", f"{path}/{{id}}", self.inspect),
            endpoint("POST", f"{path}/{{id}}/update", self.update),
            endpoint("DELETE", f"{path}/{{id}}", self.remove),
        ]

    async def search(self, request: Request) -> Response:
        """Answer with the files that pass the filters."""
        view = await self._state(request)
        exact = ("names",) if self.kind is FileKind.SECRET else ()
        filters = filters_of(request, ("id", "name", "label", *exact))
        return list_reply(request, self._rows(view, filters))

    def _rows(self, view: View, filters: Filters) -> Iterator[Json | None]:
        for name, row in self._table(view).items():
            passes = (
                filters.begins("name", name)
                and filters.equals("names", name)
                and filters.labelled(row.labels)
                and ("id" not in filters or filters.begins("id", file_id(view, self.kind, name)))
            )
            yield self._shown(view, row) if passes else None

    async def inspect(self, request: Request) -> Response:
        """Answer with one file. The content of a secret is never shown."""
        view = await self._state(request)
        return reply(self._shown(view, await self._named(request, view)))

    async def create(self, request: Request) -> Response:
        """Create a file."""
        client = client_for(request)
        posted, _ = await json_of(request, _SHAPE, _IN_BASE64)
        name, data, noun = posted.get("Name", ""), _data_of(posted), self.kind.value
        if not _NAME.fullmatch(name):
            raise Invalid(
                f"invalid name {name[:80]!r}, only 64 [a-zA-Z0-9-_.] characters allowed, "
                "and the start and end character must be [a-zA-Z0-9]"
            )
        if not data:
            raise Invalid(f"{noun} data must be larger than 0 bytes")
        labels = _labels_of(posted)
        if TEMPLATING in labels:
            await asyncio.to_thread(_check_template, labels[TEMPLATING], data)
        taken = Conflict(rpc_error("AlreadyExists", f"{noun} {name} already exists"))
        if name.lower() in map(str.lower, self._table(await self._state(request))):
            raise taken
        command = await self._put(client, name, data, labels, Version(0))
        try:
            await client.propose(command)
        except Conflict:
            if name in self._table(await self._state(request)):
                raise taken from None
            raise
        return reply({"ID": file_id(await self._state(request), self.kind, name)}, 201)

    async def update(self, request: Request) -> Response:
        """Change the labels. `docker stack deploy` sends the same content again each time."""
        client = client_for(request)
        version = object_version(request, self.kind.value)
        posted, _ = await json_of(request, _SHAPE)
        row = await self._named(request, await self._state(request))
        data, labels = _data_of(posted), _labels_of(posted)
        labels.pop(TEMPLATING, None)
        labels |= {key: text for key, text in row.labels.items() if key == TEMPLATING}
        same = _relabelled(row, labels, version)
        asked = await self._put(client, row.name, data, labels, version) if data else same
        if posted.get("Name") != row.name or _content(asked) != _content(same):
            raise Invalid(rpc_error("InvalidArgument", "only updates to Labels are allowed"))
        try:
            await client.propose(same)
        except Conflict:
            raise out_of_sequence() from None
        return Response()

    async def remove(self, request: Request) -> Response:
        """Remove a file that no service uses."""
        client = client_for(request)
        row = await self._named(request, await self._state(request))
        try:
            await client.propose(ReleaseFile(kind=self.kind, name=row.name))
        except Conflict as error:
            raise Invalid(error.message, hint=error.hint) from None  # Swarm answers with 400
        return Response(status_code=204)

    async def _state(self, request: Request) -> View:
        is_secret = self.kind is FileKind.SECRET
        return await state_for(request, TABLE_NEEDS[Table.SECRETS] if is_secret else LOOKING)

    def _table(self, view: View) -> Mapping[str, Config | Secret]:
        return view.secrets if self.kind is FileKind.SECRET else view.configs

    async def _named(self, request: Request, view: View) -> Config | Secret:
        text, table = request.path_params["id"], self._table(view)
        if text in table:
            return table[text]
        found = {}
        for count, (name, row) in enumerate(table.items(), start=1):
            if (key := file_id(view, self.kind, name)).startswith(text):
                found[key] = row
            if count % IDS_IN_A_TURN == 0:
                await asyncio.sleep(0)
        return find(self.kind.value, text, found, {}, to_act=True)

    async def _put(
        self, client: Client, name: str, data: bytes, labels: Json, version: Version
    ) -> PutConfig | PutSecret:
        if self.kind is FileKind.CONFIG:
            if len(data) > MAX_CONFIG_BYTES:  # the command may be too large to reach the store
                raise Invalid(
                    f"config {name} has {len(data)} bytes; the limit is {MAX_CONFIG_BYTES}"
                )
            return PutConfig(name=name, data=data, labels=labels, version=version)
        return await client.sealed(name, data, labels=labels, version=version)

    def _shown(self, view: View, row: Config | Secret) -> Json:
        labels = dict(row.labels)
        spec: Json = {"Name": row.name, "Labels": labels}
        if isinstance(row, Config):
            spec["Data"] = base64.b64encode(row.data).decode()
        if templating := labels.pop(TEMPLATING, None):
            spec["Templating"] = {"Name": templating}
        key = file_id(view, self.kind, row.name)
        return head(key, row.version, row.created_at_ms, row.updated_at_ms) | {"Spec": spec}


def _data_of(posted: Json) -> bytes:
    if posted.get("Driver"):
        raise Invalid("drivers for secrets are not supported", hint="store the content itself")
    text = posted.get("Data", "")
    try:
        return base64.b64decode(text.replace("\r", "").replace("\n", ""), validate=True)
    except ValueError:
        wrong = re.search(r"[^A-Za-z0-9+/\r\n]|\Z", text)
        raise Invalid(
            f"invalid JSON: Data: illegal base64 data at input byte {wrong and wrong.start()}"
        ) from None


def _check_template(driver: str, data: bytes) -> None:
    if driver != "golang":
        raise Invalid(f"there is no template driver {driver[:80]!r}", hint="use golang")
    try:
        placeholders.check_template(data)
    except placeholders.BadTemplate as error:
        raise Invalid(str(error)) from None


def _labels_of(posted: Json) -> dict[str, str]:
    templating = posted.get("Templating", {}).get("Name")
    return dict(posted.get("Labels", {})) | ({TEMPLATING: templating} if templating else {})


def _relabelled(row: Config | Secret, labels: Json, version: Version) -> PutConfig | PutSecret:
    if isinstance(row, Config):
        return PutConfig(name=row.name, data=row.data, labels=labels, version=version)
    return PutSecret(
        name=row.name,
        sealed=row.sealed,
        digest=row.digest,
        key_id=row.key_id,
        labels=labels,
        version=version,
    )


def _content(command: PutConfig | PutSecret) -> bytes:
    return command.data if isinstance(command, PutConfig) else command.digest


ROUTES = [route for kind in FileKind for route in Files(kind).routes()]
