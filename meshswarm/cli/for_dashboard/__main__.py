"""Do one piece of work for the dashboard. `api/dashboard/children.py` is the other side.

Standard input has the order as a JSON object. Each line of output is a JSON pair of a kind and a
value: `notice` with the level and text of a message, `error` for a refusal, or a result.
"""

import io
import json
import os
import resource
import signal
import socket
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import typer

from meshswarm.actions.events import Event, Notice, info
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.main import app
from meshswarm.cli.terminal.options import Options
from meshswarm.client import LIMITS, Client
from meshswarm.errors import Invalid, MeshswarmError, to_wire
from meshswarm.ids import ClientId, NodeId, digest_id
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole

_OUT = sys.stdout


def _tell(kind: str, value: object) -> None:
    print(json.dumps([kind, value]), file=_OUT, flush=True)


def _send_notice(event: Event) -> None:
    if isinstance(event, Notice):
        _tell("notice", [event.level.value, event.text])


class _Messages(io.TextIOBase):
    """Takes the place of standard error, where commands print their progress."""

    _line = ""

    def write(self, text: str) -> int:
        *lines, self._line = (self._line + text).split("\n")
        for line in lines:
            _send_notice(info(line))
        return len(text)


@asynccontextmanager
async def _connect(order: dict[str, Any], _: Path | None) -> AsyncIterator[Client]:
    """Yield a client of the parent process. The socket serves for one connection."""
    name, key = order["manager"]
    manager = Peer(name=name, role=PeerRole.MANAGER, public_key=key.encode())
    own = Endpoint(keys.generate(), name="dashboard", incarnation=1, limits=LIMITS)
    async with own.opened(), own.link_over(socket.socket(fileno=order["socket"]), manager) as link:
        client = Client([link], ClientId(digest_id("client", os.urandom(16))), own.start)
        client.member_id = NodeId(order["member"])
        try:
            yield client
        finally:
            await client.end_streams()


def _limit(order: dict[str, Any]) -> None:
    """Leave processor and memory to the manager, and end in time even if the manager is killed."""
    os.nice(5)
    signal.alarm(order["seconds"] + 5)
    with suppress(ValueError):  # the limit is lower already
        resource.setrlimit(resource.RLIMIT_DATA, (order["bytes"], order["bytes"]))
    with suppress(OSError):  # there is no /proc
        Path("/proc/self/oom_score_adj").write_text("1000")


def _results(order: dict[str, Any]) -> Iterator[tuple[str, object]]:
    options = Options(connect=partial(_connect, order), on_notice=_send_notice, has_full_names=True)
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
    order = json.load(sys.stdin)
    _limit(order)
    sys.stdout, sys.stderr = io.StringIO(), _Messages()
    try:
        for kind, value in _results(order):
            _tell(kind, value)
    except MeshswarmError as error:
        _tell("error", to_wire(error))
    finally:
        sys.stderr = sys.__stderr__


if __name__ == "__main__":
    main()
