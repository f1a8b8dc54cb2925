"""Load and deploy the stacks of a checkout in child processes, and derive the keys that git needs.

The child processes run `children/git.py`.
"""

import asyncio
import hashlib
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from attrs import evolve

from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.outbound.children import Acting, ChildDied, Take, Work, run_work
from meshswarm.errors import Invalid, Unavailable
from meshswarm.features.git.decide.addresses import changed_login, parsed
from meshswarm.features.git.program.clone import deploy_key, fingerprints, pinned, scan
from meshswarm.formats import codec
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.git import (
    KEYS,
    LOGIN,
    PORT,
    SEALED_LOGIN,
    Folder,
    GitSource,
    HookPort,
    Keys,
    Login,
    LoginRequest,
    Reading,
    SealedLogin,
    SourceSpec,
    SyncOutcome,
)
from meshswarm.store.lookups.git import find_source
lazy from meshswarm.formats.sops_files import identity_of, recipient_of

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.children.git")

READ = Work("read", "reading of the commit", 300)
DEPLOY = Work("deploy", "build and deploy", 3_600)

MAX_READS, MAX_DEPLOYS = 2, 4
"""How many children work at a time, for all sources together. Further work waits."""

QUIET_WAIT_S = 60.0


class Children:
    """Starts the children of one manager. Keys reach them through a pipe."""

    def __init__(self, manager: ManagerNode, endpoint: Endpoint) -> None:
        self._manager, self._endpoint = manager, endpoint
        self._reads, self._deploys = asyncio.Semaphore(MAX_READS), asyncio.Semaphore(MAX_DEPLOYS)

    @asynccontextmanager
    async def turn(self, explain: Callable[[str], Awaitable[object]]) -> AsyncIterator[None]:
        """Wait until a further deploy may run. `explain` gets the reason of a long wait."""
        has_turn = asyncio.Event()

        async def explain_a_long_wait() -> None:
            try:
                async with asyncio.timeout(QUIET_WAIT_S):
                    await has_turn.wait()
            except TimeoutError:
                await explain(
                    f"it waits its turn: the leader prepares {MAX_DEPLOYS} stacks at a time"
                )
                await has_turn.wait()
                await explain("")

        async with AsyncExitStack() as held:
            async with asyncio.TaskGroup() as group:
                group.create_task(explain_a_long_wait(), name="git queue")
                await held.enter_async_context(self._deploys)
                has_turn.set()
            yield

    async def read(self, source: GitSource, root: Path) -> dict[str, Reading]:
        """Return what the checkout has for each stack."""
        found = {}

        async def take(_: str, value: Any) -> None:
            stack, digest, outcome, reason = value
            found[stack] = Reading(
                fingerprint=bytes.fromhex(digest), outcome=SyncOutcome(outcome), reason=reason
            )

        key = await self._manager.encryption.derived(FINGERPRINTS)
        folders = [codec.unstructure(folder) for folder in source.spec.folders]
        async with self._reads:
            await self._run(READ, source, root, {"folders": folders, "key": key.hex()}, take, None)
        return found

    async def deploy(
        self, source: GitSource, root: Path, folder: Folder, attempt: int, take: Take
    ) -> None:
        """Deploy a stack with the source's rights, until the cluster has accepted it.

        `take` gets each `warning`, each `step` that may take long, and `proposing`. The stack is
        proposed only once `take` has returned from that.
        """
        client = Peer(
            name=source.client,
            role=PeerRole.CLIENT,
            public_key=keys.generate().public,
            access=source.spec.access,
        )
        manager = (self._manager.identity.name, self._endpoint.public_key)
        order = {"folders": [codec.unstructure(folder)], "attempt": attempt}
        await self._run(DEPLOY, source, root, order, take, Acting(self._endpoint, manager, client))

    async def _run(
        self,
        work: Work,
        source: GitSource,
        root: Path,
        order: Mapping[str, object],
        take: Take,
        acting: Acting | None,
    ) -> None:
        identity = identity_of(await age_seed(self._manager.encryption, source.spec))
        order = {**order, "root": str(root), "identity": identity}
        try:
            await run_work(PROGRAM, work, order, take, acting)
        except TimeoutError:
            raise Invalid(f"the {work.noun} took more than {work.seconds // 60} minutes") from None
        except ChildDied as error:  # this says nothing about the commit
            raise Unavailable(error.message, hint="the leader's log has the details") from error


# --- keys and sealed logins -----------------------------------------------------------------------
# The cluster's keys for git are derived from its key for secrets.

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
