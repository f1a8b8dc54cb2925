"""Print the logs of many tasks. Each line begins with the name of its task."""

import asyncio
import sys
from collections.abc import Sequence

from meshswarm.actions.logs.order import Line
from meshswarm.actions.logs.read import LogRequest, read_logs
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options
from meshswarm.cli.terminal.output import is_terminal, show_json_line
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.client import Client
from meshswarm.ids import TaskId
from meshswarm.reports.wording import instant

COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
"""The terminal's codes of the colours that tasks get in turn."""


async def print_logs(client: Client, options: Options, request: LogRequest) -> None:
    """Print the lines. With `follow`, go on until interrupted, and include new tasks."""
    printer = _Printer(options, request)
    await read_logs(client, request, printer.deliver, lambda notice: say(str(notice)))


class _Printer:
    """Prints lines as text or as JSON."""

    def __init__(self, options: Options, request: LogRequest) -> None:
        self._options = options
        self._request = request
        self._colors: dict[TaskId, int] = {}
        self._width = 0
        self._is_colored = is_terminal(options)

    async def deliver(self, lines: Sequence[Line]) -> None:
        """Print the lines."""
        if self._request.follow:
            self._print_all(lines)
        else:  # a pager may block the output for minutes, and the connection must live meanwhile
            await asyncio.to_thread(self._print_all, lines)

    def _print_all(self, lines: Sequence[Line]) -> None:
        for line in lines:
            self._print(line)

    def _print(self, line: Line) -> None:
        if self._options.format is Format.JSON:
            show_json_line(
                {
                    "task": line.task.id,
                    "service": line.task.service_name,
                    "slot": line.task.slot,
                    "node": line.node,
                    "stream": line.stream,
                    "at": instant(line.at_ms or 0),
                    "line": line.text,
                    "kept": line.is_kept,
                }
            )
            return
        at = f"{instant(line.at_ms or 0) or '-':24} " if self._request.timestamps else ""
        label = line.label
        if self._is_colored:
            self._width = max(self._width, len(label))
            color = COLORS[self._colors.setdefault(line.task.id, len(self._colors)) % len(COLORS)]
            label = f"\x1b[{color}m{label.ljust(self._width)}\x1b[0m"
            at = f"\x1b[2m{at}\x1b[0m" if at else ""
        print(f"{at}{label} | {line.text}", file=unfiltered(sys.stdout), flush=self._request.follow)
