"""Do one piece of work for the dashboard. `api/dashboard/children.py` is the other side."""

import io
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any

import typer

from meshswarm.actions.child import connected, send, serve
from meshswarm.actions.events import Event, Notice, info
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.main import app
from meshswarm.cli.terminal.options import Options
from meshswarm.errors import Invalid, MeshswarmError


def _send_notice(event: Event) -> None:
    if isinstance(event, Notice):
        send("notice", [event.level.value, event.text])


class _Messages(io.TextIOBase):
    """Takes the place of standard error, where commands print their progress."""

    _line = ""

    def write(self, text: str) -> int:
        *lines, self._line = (self._line + text).split("\n")
        for line in lines:
            _send_notice(info(line))
        return len(text)


def _results(order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    options = Options(
        connect=lambda _: connected(order), on_notice=_send_notice, has_full_names=True
    )
    match order.get("arguments"):
        case ["backup", "restore" as verb, name, *_] | ["volume", "takeover" as verb, name, *_]:
            from meshswarm.cli.for_dashboard.ways_out import restore, take_over

            ask(options, partial(restore if verb == "restore" else take_over, name=name))
            return
        case ["stack", "rollback", name, "--to", to, *flags]:
            from meshswarm.cli.for_dashboard.ways_out import roll_back

            work = partial(roll_back, stack=name, to=int(to), with_secrets="--yes" in flags)
            ask(options, partial(work, tell=_send_notice))
            return
    if order["work"] == "logs":
        from meshswarm.cli.for_dashboard.log_search import search

        yield "found", ask(options, partial(search, order=order, tell=_send_notice))
        return
    if order["work"] == "command":
        try:
            code = app(order["arguments"], "meshswarm", standalone_mode=False, obj=options)
        except typer.TyperException as error:
            raise Invalid(error.format_message()) from error
        if code:
            raise MeshswarmError(f"the command ended with exit code {code}")
        return
    from meshswarm.cli.for_dashboard import forecasts, pasted_stack

    works = {"what-if": forecasts.what_if, "plan": pasted_stack.plan, "deploy": pasted_stack.deploy}
    yield from works[order["work"]](options, order)


def main() -> None:
    """Carry out the order. The exit code is 0 after a refusal too."""
    sys.stdout, sys.stderr = io.StringIO(), _Messages()
    try:
        serve(_results)
    finally:
        sys.stderr = sys.__stderr__


if __name__ == "__main__":
    main()
