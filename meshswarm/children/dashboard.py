"""Do one piece of work for the dashboard. `api/dashboard/children.py` is the other side.

The imports are lazy, so that each kind of work loads only its own modules.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from attrs import frozen

from meshswarm.actions.child import Order, connected, send, serve
from meshswarm.actions.events import Event, Notice
from meshswarm.client import Client
from meshswarm.errors import first_of
from meshswarm.formats.generated_code import cached_methods
lazy from meshswarm.children.buttons import actions_for
lazy from meshswarm.children.forecasts import all_verdicts, what_if
lazy from meshswarm.children.log_search import search
lazy from meshswarm.children.pasted_stack import deploy, plan


@frozen
class _Manager:
    order: Order

    def ask[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        async def session() -> T:
            async with connected(self.order) as client:
                return await work(client)

        try:
            return asyncio.run(session())
        except ExceptionGroup as errors:
            raise first_of(errors) from errors

    def on_notice(self, event: Event) -> None:
        if isinstance(event, Notice):
            send("notice", [event.level.value, event.text])


def _results(order: Order) -> Iterator[tuple[str, object]]:
    manager = _Manager(order)
    tell = manager.on_notice
    if order["work"] == "command":
        manager.ask(lambda client: actions_for(client, order["fields"], tell)[order["verb"]]())
    elif order["work"] == "logs":
        yield "found", manager.ask(lambda client: search(client, order, tell))
    elif order["work"] == "verdicts":
        yield from all_verdicts(manager)
    else:
        yield from {"what-if": what_if, "plan": plan, "deploy": deploy}[order["work"]](
            manager, order
        )


if __name__ == "__main__":
    with cached_methods():
        serve(_results)
