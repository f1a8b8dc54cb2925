"""Let hosts with a join token become members."""

import asyncio
import hmac
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

from attrs import frozen

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.members.membership import Membership, roster_of
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.ids import ClusterId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import NODES, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import JOIN, JoinAnswer, JoinRequest, Roster, digest_of
from meshswarm.store.topics.members import JoinCluster, NewMember, PutJoinToken
from meshswarm.store.versions import managers_know
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.cluster")

PAUSE_S = 0.2
"""The pause between two attempts to create the first tokens."""

LOOK_S = 60.0
"""The longest pause between two looks at tokens that expire: the host's clock may be set."""


class Joining:
    """Answers hosts that ask to join, while there is a valid token."""

    def __init__(
        self,
        cluster_id: ClusterId,
        cluster_name: str,
        driver: Driver,
        proposals: Proposals,
        membership: Membership,
        endpoint: Endpoint,
        imported: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._cluster_id, self._cluster_name = cluster_id, cluster_name
        self._driver = driver
        self._proposals = proposals
        self._membership = membership
        self._endpoint = endpoint
        self._imported = imported
        self._has_first_tokens = asyncio.Event()
        """Set once the log has all tokens that `cluster init` has printed."""
        # A node that has joined already repeats its request if the answer was lost.
        endpoint.on_call(JOIN, self._join, roles=NODES | {PeerRole.JOINER})

    async def create_first_tokens(self, data_dir: Path) -> None:
        """Create the tokens that `cluster init` has printed, as soon as a leader is there."""
        commands = load(data_dir)
        while commands:
            try:
                for command in commands:
                    with suppress(Conflict):  # an earlier attempt created it
                        await self._proposals.propose(command)
            except Unavailable:
                await asyncio.sleep(PAUSE_S)
            else:
                forget(data_dir)
                break
        self._has_first_tokens.set()
        self.admit(self._driver.feed.view)

    def admit(self, view: View) -> float | None:
        """Let unknown keys connect only while there is a token with which they could join.

        Return the seconds after which to call again, or None if time changes nothing.
        """
        now_ms, tokens = self._proposals.log_time_ms(), tuple(view.join_tokens.values())
        has_token = any(token.is_valid(now_ms) for token in tokens)
        self._endpoint.admit_joiners(has_token or not self._has_first_tokens.is_set())
        # Only the time of an entry is final: this manager's estimate may be ahead.
        unspent = (token for token in tokens if token.is_valid(view.clock_ms))
        ends_ms = [token.expires_at_ms for token in unspent if token.expires_at_ms is not None]
        if not ends_ms:
            return None
        left_s = (max(ends_ms) - now_ms) / 1_000
        return left_s if 0 < left_s < LOOK_S else LOOK_S

    async def _join(self, request: Request) -> Reply:
        asked: JoinRequest = codec.structure(request.body, JoinRequest, lenient=True)
        await self._has_first_tokens.wait()
        view = await self._proposals.read()
        token = view.join_tokens.get(asked.token_id)
        if token is None or not hmac.compare_digest(token.digest, digest_of(asked.secret)):
            raise Denied(
                "no such join token: it was revoked, or belongs to another cluster",
                hint="`meshswarm cluster token create`, on a host that uses the cluster, prints a "
                "new one",
            )
        if asked.is_witness and token.role is not NodeRole.MANAGER:
            raise Invalid(
                "a witness is a manager, and this token is for workers",
                hint="`meshswarm cluster token create --manager` prints the right one",
            )
        if token.role is NodeRole.MANAGER and not asked.version and managers_know(view, (0, 7)):
            # It would vote before it registers. An old worker is refused when it registers.
            raise Denied(
                f"{asked.name} runs an earlier release, which cannot read the managers' log",
                hint="upgrade meshswarm on this host, and join again",
            )
        member = NewMember(
            id=request.peer.id,
            name=asked.name,
            role=MemberRole(token.role.value),
            public_key=request.peer.public_key,
            address=asked.address,
        )
        if self._imported is not None:
            await self._imported()
        await self._proposals.propose(JoinCluster(token_id=token.id, member=member))
        log.info("%s joined the cluster with token %s", asked.name, token.id)
        answer = JoinAnswer(
            cluster_id=self._cluster_id,
            cluster_name=self._cluster_name,
            roster=Roster(
                role=token.role,
                managers=roster_of(self._membership, request.peer.id).managers,
                founders=self._membership.founders,
                as_of=self._membership.as_of,
            ),
        )
        return Reply(None, (codec.encode(answer),))


# --- the first join tokens of a cluster -----------------------------------------------------------
# `meshswarm cluster init` prints these tokens before the node runs. A file keeps them until the
# first manager leads and can create them. It holds their digests, not their secrets.


FILE = "first-tokens"


@frozen
class FirstTokens:
    """The content of the file."""

    commands: tuple[PutJoinToken, ...]


def save(data_dir: Path, commands: Sequence[PutJoinToken]) -> None:
    """Write the commands for the node's first start.

    :raises MeshswarmError: if the file cannot be written.
    """
    try:
        data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(data_dir / FILE, codec.encode(FirstTokens(tuple(commands))))
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(data_dir)) from error


def load(data_dir: Path) -> tuple[PutJoinToken, ...]:
    """Return the commands that wait for the first leader, and none if the cluster has them."""
    try:
        return codec.decode((data_dir / FILE).read_bytes(), FirstTokens).commands
    except FileNotFoundError:
        return ()


def forget(data_dir: Path) -> None:
    """Delete the file, after the commands were carried out."""
    (data_dir / FILE).unlink(missing_ok=True)
