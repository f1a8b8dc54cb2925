"""Format events for a terminal: time, object and event. Long texts are wrapped below themselves."""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

lazy from rich.text import Text

from meshswarm.cli.terminal.tables import hanging, style_of
lazy from meshswarm.reports.event_history import Event

NAME_MAX = 32
"""A longer name moves its text to the right."""

WIDE = 120
"""From this width on, lines also contain the kind of the object."""


class EventLines:
    """Makes lines with aligned columns, also when more events come later."""

    def __init__(self, width: int, now_ms: int) -> None:
        self._width = width
        self._today = _moment(now_ms).date()
        self._names = 0
        self._has_dates = False

    def of(self, events: Sequence[Event]) -> Iterable[Text]:
        """Yield the text of each event. The longest name and the oldest date set the columns."""
        lengths = [len(event.name) for event in events if len(event.name) <= NAME_MAX]
        self._names = max([self._names, *lengths])
        self._has_dates |= any(_moment(event.at_ms).date() != self._today for event in events)
        return map(self._line, events)

    def _line(self, event: Event) -> Text:
        moment = _moment(event.at_ms)
        time = moment.strftime("%Y-%m-%d %H:%M:%SZ" if self._has_dates else "%H:%M:%SZ")
        kind = f"{event.kind:8}  " if self._width >= WIDE else ""
        begin = f"{time}  {kind}{event.name:{self._names}}  "
        text = Text(hanging(begin, event.words, self._width))
        text.stylize("dim", 0, len(time))
        text.stylize(style_of(event.event) or "bold", len(begin), len(begin) + len(event.event))
        return text


def _moment(at_ms: int) -> datetime:
    return datetime.fromtimestamp(at_ms / 1_000, UTC)
