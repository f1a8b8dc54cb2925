"""Draw with rich. Importing this module loads rich, which only output for terminals needs."""

import sys
from collections.abc import Iterable
from typing import Any

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment

from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.formats.wording import plain_text


class PlainConsole(Console):
    """A console that writes its own colours and movements, and none that a text contains."""

    def __init__(self, *, stderr: bool = False, **settings: Any) -> None:
        super().__init__(file=unfiltered(sys.stderr if stderr else sys.stdout), **settings)

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        """Yield the segments of the renderable, without control characters in their texts."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else Segment(plain_text(segment.text), segment.style)
