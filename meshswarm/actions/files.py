"""Read and store configs and secrets."""

from meshswarm.client import Client
from meshswarm.compose.convert.files import MAX_BYTES
from meshswarm.errors import Invalid
from meshswarm.ids import Version
from meshswarm.model.config import Config
from meshswarm.model.file import FileKind, Secret
from meshswarm.store.commands import Command, PutConfig, PutSecret
from meshswarm.store.view import Table

OWNER_LABEL = "io.meshswarm.stack"
"""The label with the name of the stack whose file defines the config or secret."""


async def put(
    client: Client,
    kind: FileKind,
    name: str,
    content: bytes | None,
    labels: dict[str, str],
    version: int | None = None,
    present: Config | Secret | None = None,
) -> Command:
    """Return the command that stores this content.

    With `content` None, the command keeps the content of `present`.
    """

    if content is not None:
        _check_size(kind, name, len(content))
    at = None if version is None else Version(version)
    if content is None and isinstance(present, Secret):
        return PutSecret(
            name=name,
            sealed=present.sealed,
            digest=present.digest,
            key_id=present.key_id,
            labels=labels,
            version=at,
        )
    if content is None:
        assert isinstance(present, Config), "without new content there is an old one"
        content = present.data
    if kind is FileKind.CONFIG:
        return PutConfig(name=name, data=content, labels=labels, version=at)
    return await client.sealed(name, content, labels=labels, version=at)


async def row_of(client: Client, kind: FileKind, name: str) -> Config | Secret | None:
    """Return the config or secret with this name, or None."""

    table = Table.CONFIGS if kind is FileKind.CONFIG else Table.SECRETS
    row = await client.row(table, name)
    assert row is None or isinstance(row, Config | Secret), f"{table} holds {row!r:.50}"
    return row


def _check_size(kind: FileKind, name: str, size: int) -> None:
    """Raise an error if the content is too large, before it is sent, or if a secret is empty.

    Content that is far too large cannot be sent at all. An empty secret means that the command that
    should write it has failed, as in `make-password | ...`.
    """

    if not size and kind is FileKind.SECRET:
        hint = f"printf %s PASSWORD | meshswarm secret create {name} -"
        raise Invalid(f"the content is empty, so secret {name} is not stored", hint=hint)
    most = MAX_BYTES[kind]
    if size > most:
        raise Invalid(
            f"{kind.value} {name} has {size} bytes, and at most {most} are allowed",
            hint="split the content, or put it into the image or a volume",
        )
