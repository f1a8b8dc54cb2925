"""Turn a client context with its key into one line to paste, and back.

The payload is the CBOR array [cluster id, cluster name, client name, secret key, managers], and
each manager is [name, address, public key]. Keys take 32 bytes. Later versions may add items at the
end of an array.
"""

import os
import struct
import tomllib
from os.path import isfile
from pathlib import Path

from attrs import frozen

from meshswarm.errors import Denied, Invalid, MeshswarmError
from meshswarm.formats import codec
from meshswarm.formats.pasted_line import CONTEXT, LINE_LENGTH_MAX, decode, encode
from meshswarm.ids import ClusterId
from meshswarm.mesh import keys
from meshswarm.mesh.keys import KeyPair
from meshswarm.model.node import NodeRole
from meshswarm.node.root_key import root_key, saved_number
from meshswarm.settings import (
    ClientSection,
    ClusterSection,
    ManagerRow,
    Settings,
    load_client_context,
    load_settings,
)
lazy from meshswarm.node.start import RosterFile, start_of

FILE_BYTES_MAX = 2 * LINE_LENGTH_MAX
"""How much of a file is searched for a line to paste."""

KEY_BYTES = 32
"""The size of half a key pair (ZeroMQ RFC 26)."""


@frozen(kw_only=True)
class PortableContext:
    """All that a client needs to use a cluster, without files."""

    cluster: ClusterSection
    client: str
    """The name of the client."""
    keys: KeyPair
    managers: tuple[ManagerRow, ...]


def line_of(context: PortableContext) -> str:
    """Return the context as a line to paste. The line is a secret: it contains the client's key.

    :raises Invalid: if a key is not valid, or the line would be too long.
    """
    cluster = context.cluster
    try:
        managers = [[row.name, row.address, keys.raw(row.public_key)] for row in context.managers]
    except struct.error as error:
        raise Invalid("the public key of a manager is not valid") from error
    secret = keys.raw(context.keys.secret)
    return encode(
        CONTEXT, codec.dumps([cluster.id, cluster.name, context.client, secret, managers])
    )


def context_in(file: Path) -> PortableContext:
    """Return the context in this file: a `client.toml`, a line to paste, or a manager's settings.

    A line may stand behind `meshswarm context add`, as `meshswarm client add` prints it. So its
    output can be a secret of the cluster, for a job that uses the cluster.

    :raises MeshswarmError: if there is no such file, or no valid context in it.
    """
    if (whole := line_in(file)) is not None:
        return whole
    if is_node_file(file):
        settings = load_settings(file, os.environ)
        managers, number = managers_of(settings), saved_number(settings.node.data_dir)
        own = root_key(keys.load(settings.key_file), number)
        return PortableContext(cluster=settings.cluster, client="root", keys=own, managers=managers)
    context = load_client_context(file)
    return PortableContext(
        cluster=context.cluster,
        client=context.client.name,
        keys=keys.load(context.client.key_file),
        managers=context.managers,
    )


def line_in(file: Path) -> PortableContext | None:
    """Return the context in the line that the file ends with; None if there is no such line."""
    try:
        with file.open("rb") as opened:
            text = opened.read(FILE_BYTES_MAX)
    except OSError:  # `load_client_context` says what is wrong
        return None
    last = text.decode("utf-8", "replace").split()[-1:]
    is_line = last and last[0].startswith(CONTEXT.tag)
    return context_of(decode(CONTEXT, last[0])) if is_line else None


def context_of(payload: bytes) -> PortableContext:
    """Return the context in the payload of a line.

    :raises Invalid: if the payload does not describe a context.
    """
    try:
        return _context(codec.loads(payload))
    except (codec.Undecodable, ValueError) as error:
        raise Invalid(f"the client context is not valid: {error}") from error


def _context(plain: object) -> PortableContext:
    """Return the context; raises `ValueError` if these values do not describe one."""
    match plain:
        case [str() as id_, str() as name, str() as client, bytes() as secret, [_, *_] as rows, *_]:
            return PortableContext(
                cluster=ClusterSection(id=ClusterId(id_), name=name),
                client=ClientSection(name=client).name,
                keys=_pair(secret),
                managers=tuple(_manager(row) for row in rows),
            )
        case _:
            raise ValueError("values are missing")


def _pair(secret: bytes) -> KeyPair:
    pair = keys.of_secret(keys.of_raw(secret)) if len(secret) == KEY_BYTES else None
    if pair is None:
        raise ValueError("its key is not valid")
    return pair


def _manager(plain: object) -> ManagerRow:
    match plain:
        case [str() as name, str() as address, bytes() as key, *_] if len(key) == KEY_BYTES:
            if not address.isprintable():
                raise ValueError(f"the address of {name!r:.80} has characters that no address has")
            return ManagerRow(name=name, address=address, public_key=keys.of_raw(key))
        case _:
            raise ValueError("the values of a manager are missing")


def is_node_file(file: Path) -> bool:
    """Return whether the file has the settings of a node."""
    try:
        return isfile(file) and "node" in tomllib.loads(file.read_text(encoding="utf-8"))
    except OSError, ValueError:  # reading it as a context says what is wrong
        return False


def is_manager(file: Path) -> bool:
    """Return whether the node with these settings is a manager now."""
    try:
        return bool(managers_of(load_settings(file, os.environ)))
    except MeshswarmError:
        return False


def managers_of(settings: Settings) -> tuple[ManagerRow, ...]:
    """Return the managers that the node knows, itself first.

    :raises MeshswarmError: if the node is a worker, or was removed.
    """
    try:
        stored = RosterFile(settings.node.data_dir).load()
    except PermissionError:  # reading the key fails too, and says what helps
        stored = None
    start = start_of(settings, stored)
    if start.role is not NodeRole.MANAGER:
        raise Denied(
            f"{settings.node.name} is a worker, and only the key of a manager can run commands",
            hint="run the command on a manager, or `meshswarm client add NAME --role ROLE` there",
        )
    return tuple(
        ManagerRow(name=peer.name, address=peer.address, public_key=peer.public_key)
        for peer in sorted(start.managers, key=lambda peer: peer.id != settings.me.id)
        if peer.address
    )
