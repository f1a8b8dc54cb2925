"""Derive the cluster's keys for git from its key for secrets, and seal and open logins."""

import hashlib
from collections.abc import AsyncGenerator

from attrs import evolve

from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.features.git.decide.addresses import changed_login, parsed
from meshswarm.features.git.program.clone import deploy_key, fingerprints, pinned, scan
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.git import (
    KEYS,
    LOGIN,
    PORT,
    SEALED_LOGIN,
    GitSource,
    HookPort,
    Keys,
    Login,
    LoginRequest,
    SealedLogin,
    SourceSpec,
)
from meshswarm.store.lookups.git import find_source
lazy from meshswarm.formats.sops_files import recipient_of

AGE, FINGERPRINTS, WEBHOOKS = b"git age", b"git fingerprints", b"git webhooks"
"""The purposes for `SecretEncryption.derived`."""


def opened_login(encryption: SecretEncryption, login: SealedLogin | None) -> Login:
    """Return the login, decrypted; an empty one for a public repository."""
    if login is None:
        return Login()
    opened = encryption.unsealed(SEALED_LOGIN, login.sealed, login.key_id)
    return codec.decode(opened, Login, lenient=True)


async def webhook_secret(encryption: SecretEncryption, source: GitSource) -> str:
    """Return the secret with which a git server signs the webhooks of this source."""
    key = await encryption.derived(WEBHOOKS)
    return hashlib.blake2b(source.id.encode(), key=key, digest_size=24).hexdigest()


async def age_seed(encryption: SecretEncryption, spec: SourceSpec | None) -> bytes:
    """Return the secret of the key that opens this source's SOPS files, or of the cluster's key."""
    key = await encryption.derived(AGE)
    if spec is None or not spec.has_own_key:
        return key
    return hashlib.blake2b(spec.name.encode(), key=key, digest_size=32).digest()


def serve_git_keys(manager: ManagerNode, endpoint: Endpoint, port: HookPort) -> None:
    """Register the methods on a manager's endpoint."""
    encryption = manager.encryption

    async def login(request: Request) -> AsyncGenerator[Chunk]:
        """Answer in a stream, because an SSH server may take longer than a call waits."""
        asked = codec.decode(codec.structure(request.body, bytes), LoginRequest)
        old = (await manager.proposals.read()).git_sources.get(asked.source)
        yield Chunk()  # the client does not take later errors to the next manager
        if sealed := await _sealed_login(encryption, asked, old.spec if old else None):
            yield Chunk(None, (codec.encode(sealed),))

    async def keys(request: Request) -> Reply:
        secret, spec = "", None
        if name := codec.structure(request.body, str):
            source = find_source(await manager.proposals.read(), name)
            secret, spec = await webhook_secret(encryption, source), source.spec
        recipient = recipient_of(await age_seed(encryption, spec))
        return Reply(None, (codec.encode(Keys(age_recipient=recipient, webhook_secret=secret)),))

    async def own_port(_: Request) -> Reply:
        return Reply(None, (codec.encode(port),))

    endpoint.on_stream(LOGIN, login, roles={PeerRole.CLIENT})
    endpoint.on_call(KEYS, keys, roles={PeerRole.CLIENT})
    endpoint.on_call(PORT, own_port, roles={PeerRole.CLIENT})


async def _sealed_login(
    encryption: SecretEncryption, asked: LoginRequest, old: SourceSpec | None
) -> SealedLogin | None:
    """Return the source's login after the change; the same bytes if nothing has changed."""
    address, sealed = parsed(asked.url), old.login if old else None
    had = opened_login(encryption, sealed)
    login = changed_login(had, parsed(old.url) if old else address, address, asked.change)
    public = sealed.deploy_key if sealed and login.private_key else ""
    if address.scheme == "ssh":
        if asked.change.host_key:
            login = evolve(login, known_hosts=pinned(await scan(address), asked.change.host_key))
        elif not login.known_hosts:
            login = evolve(login, known_hosts=await scan(address))
        if not login.private_key:
            private, public = deploy_key(f"meshswarm-{asked.source}")
            login = evolve(login, private_key=private)
    if login == had:
        return sealed
    if login == Login():
        return None
    made = await encryption.seal(SEALED_LOGIN, codec.encode(login))
    hosts = tuple(fingerprints(login.known_hosts))
    return SealedLogin(sealed=made.sealed, key_id=made.key_id, deploy_key=public, host_keys=hosts)
