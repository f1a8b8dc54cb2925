"""During an upgrade, keep new commands out of the log until all managers know them."""

from collections.abc import Callable, Iterable

from meshswarm.ids import NodeId
from meshswarm.store.commands import Command, decode_command, encode_command
from meshswarm.store.news import known_to
from meshswarm.store.versions import Behind, behind
from meshswarm.store.view import View


class VersionFilter:
    """Removes what older managers do not know. Does nothing once all of them run this release."""

    def __init__(self, view: Callable[[], View], managers: Callable[[], Iterable[NodeId]]) -> None:
        self._view = view
        self._managers = managers
        self._judged: object = None
        self._behind: Behind | None = None

    @property
    def behind(self) -> Behind | None:
        """A manager that runs an earlier release; None if all run this one."""
        view = self._view()
        if view.nodes is not self._judged:
            self._judged = view.nodes
            self._behind = behind(view, self._managers())
        return self._behind

    def sifted(self, command: bytes) -> bytes:
        """Return the encoded command in a form that all managers can read.

        :raises Unavailable: if a user's command has no such form.
        """
        late = self.behind
        if late is None:
            return command
        known = known_to(decode_command(command), late)
        return command if known is None else encode_command(known)

    def sifted_own(self, command: Command) -> Command | None:
        """Return this node's own command without the parts that older managers do not know; None if
        nothing is left."""
        late = self.behind
        return command if late is None else known_to(command, late)
