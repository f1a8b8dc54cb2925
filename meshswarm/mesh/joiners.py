"""Let unknown keys connect for a short time, so that their owners can ask to join.

A joiner can only use handlers that name its role. What it may send is so little that it delays no
member: see the limits of joiners in `limits`. When the allow list gets its key, its connections
have the new role from then on.

Nodes that were removed may connect in the same way, at any time. A refusal in the handshake is not
authenticated, so a node could not rely on it. The answer to a call is.
"""

from collections.abc import Sequence

from attrs import define

from meshswarm.errors import Denied
from meshswarm.ids import NodeId, node_id_of
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.mesh.shared_state import DropCause, PeerStanding, SharedState


@define(eq=False)
class Joiner:
    """An unknown key that is connected, or was within its time."""

    standing: PeerStanding
    since: float
    messages: int = 0
    is_refused: bool = False
    """Whether the joiner has exceeded a limit."""


class Joiners:
    """The joiners of one endpoint."""

    def __init__(self, site: SharedState) -> None:
        self.are_admitted = False
        self.present: dict[NodeId, Joiner] = {}
        self._site = site

    def id_of(self, public_key: bytes) -> NodeId:
        """Return the id of the owner of a key.

        :raises Denied: if the owner may not connect.
        """
        member = self._site.id_of_key(public_key)
        if member is not None:
            return member
        node, limits = node_id_of(public_key), self._site.limits
        if node in self._site.removed_nodes:
            role, most = PeerRole.REMOVED, limits.joiners // 2
        elif node in self._site.removed:
            raise Denied("was removed, and never returns")
        elif self.are_admitted:
            role, most = PeerRole.JOINER, limits.joiners
        else:
            raise Denied("not in our list")
        known = self.present.get(node)
        if known is not None and known.is_refused:
            raise Denied("not in our list, and has sent too much")
        if known is None:
            if len(self.present) >= most:
                raise Denied(f"not in our list, and {len(self.present)} others ask already")
            if role is PeerRole.REMOVED:
                what = "was removed, and can only ask whether that is so"
                self._site.faults.note(DropCause.REFUSED_KEY, node, what)
            peer = Peer(name=node, role=role, public_key=public_key)
            standing = PeerStanding(peer, calls_left=limits.joiner_calls)
            self.present[node] = Joiner(standing, self._site.now())
        return node

    def refusal(self, node: NodeId, frames: Sequence[bytes]) -> tuple[DropCause, str] | None:
        """Count a message of this peer. Return the limit that it exceeds; None if it exceeds none,
        or if the peer is no joiner."""
        joiner, limits = self.present.get(node), self._site.limits
        if joiner is None:
            return None
        joiner.messages += 1
        size = sum(map(len, frames))
        if joiner.is_refused or joiner.messages > limits.joiner_messages:
            found = DropCause.BUSY, "a joiner that sends too many messages"
        elif len(frames) > limits.joiner_frames or size > limits.joiner_message_bytes:
            found = DropCause.BAD_FRAME, f"{len(frames)} frames of {size} bytes from a joiner"
        else:
            return None
        joiner.is_refused = True
        return found

    def become_members(self) -> list[NodeId]:
        """Give the joiners that are in the allow list now their roles; return their ids."""
        joined = [node for node in self.present if node in self._site.allowed]
        for node in joined:
            standing = self.present.pop(node).standing
            standing.peer, standing.calls_left = self._site.allowed[node], None
            self._site.keep(standing)
        return joined

    def leave(self, now: float) -> dict[NodeId, str]:
        """Forget the joiners that have to leave now; return their ids with the reasons."""
        stay_s, over = self._site.limits.joiner_stay_s, dict[NodeId, str]()
        for node, joiner in self.present.items():
            is_joiner = joiner.standing.peer.role is PeerRole.JOINER
            if is_joiner and not self.are_admitted:
                over[node] = "this node no longer admits unknown keys"
            elif is_joiner and node in self._site.removed:
                over[node] = "this key was removed, and never returns"
            elif joiner.since <= now - stay_s:
                over[node] = f"this key was not added within {stay_s:g} s"
        for node in over:
            del self.present[node]
        return over
