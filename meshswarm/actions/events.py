"""Define the values that an action reports while it runs, and the result that it returns."""

from __future__ import annotations  # or attrs would load the lazy imports that the fields name

from collections.abc import Callable, Iterable
from enum import Enum

from attrs import frozen

lazy from meshswarm.actions.waiting.slots import SlotProgress
lazy from meshswarm.reports.verdict import Verdict
lazy from meshswarm.store.view import View

Effects = tuple[tuple[str, str], ...]
"""Names, each with what the cluster did: `created`, `unchanged`, `removed` and the like."""


class Level(Enum):
    """The kind of a notice."""

    INFO = "info"
    """A step of the action, or its end."""
    NOTE = "note"
    HINT = "hint"
    WARNING = "warning"


@frozen
class Notice:
    """A sentence for the user."""

    level: Level
    text: str

    def __str__(self) -> str:
        return self.text if self.level is Level.INFO else f"{self.level.value}: {self.text}"


@frozen
class Building(Notice):
    """The build of an image has begun."""


@frozen
class Proposing:
    """The change is about to be sent. It may take effect even if the action is cancelled now."""


@frozen
class Accepted:
    """The cluster has accepted the change, and completes it on its own."""

    effects: Effects


@frozen(kw_only=True)
class Applied:
    """The services and jobs before a deploy, and right after the cluster has accepted it."""

    before: View
    after: View
    """It also has the stacks."""


@frozen
class Progress:
    """The present state of all slots that the action waits for. It is repeated every second."""

    slots: tuple[SlotProgress, ...]


@frozen
class WaitEnded:
    """No more `Progress` follows, whether the wait has reached its goal or not."""


@frozen
class Serving:
    """A deploy has waited for its stack with success."""

    view: View
    """The state at the end, with tasks, rollouts and the entry."""
    verdict: Verdict | None = None


Event = Notice | Proposing | Accepted | Applied | Progress | WaitEnded | Serving

Tell = Callable[[Event], None]
"""Takes each event as it happens. It runs in the event loop, and must not block."""


@frozen(kw_only=True)
class Result:
    """The result of a change that has succeeded."""

    effects: Effects
    warnings: tuple[str, ...]


class Recorder:
    """Passes events on, and keeps those that belong to the result."""

    def __init__(self, tell: Tell) -> None:
        self._tell = tell
        self._effects: list[tuple[str, str]] = []
        self._warnings: list[str] = []

    def __call__(self, event: Event) -> None:
        """Take an event."""
        match event:
            case Notice(Level.WARNING, text):
                self._warnings.append(text)
            case Accepted(effects):
                self._effects += effects
        self._tell(event)

    @property
    def result(self) -> Result:
        """The effects and warnings so far."""
        return Result(effects=tuple(self._effects), warnings=tuple(self._warnings))


def ignore(_: Event) -> None:
    """Drop an event, for callers that need only the result."""


def info(text: str) -> Notice:
    """Return a notice about a step."""
    return Notice(Level.INFO, text)


def note(text: str) -> Notice:
    """Return a notice about something that is harmless, but may be unexpected."""
    return Notice(Level.NOTE, text)


def warning(text: str) -> Notice:
    """Return a notice about something that does not work as the user may expect."""
    return Notice(Level.WARNING, text)


def warn(tell: Tell, texts: Iterable[str]) -> None:
    """Report each text as a warning."""
    for text in texts:
        tell(warning(text))
