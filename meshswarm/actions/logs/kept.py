"""Find and read the logs that nodes keep of removed tasks."""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import suppress

from attrs import Factory, frozen

from meshswarm.actions.events import Tell, note, warning
from meshswarm.answers import TaskLines
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.formats.text_codes import COPYING
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.kept_logs import KEPT_DAYS, LIST_KEPT, READ_KEPT, KeptLog, KeptRequest
from meshswarm.model.node import Node, NodeState
from meshswarm.model.task import Task
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import View

ANSWER_S, ASKED_TOGETHER = 5.0, 32


@frozen
class Kept:
    """The kept logs that were found, and the names of the nodes that did not answer."""

    logs: Mapping[TaskId, KeptLog] = Factory(dict)
    silent: Sequence[str] = ()
    older: Sequence[KeptLog] = ()
    """The logs that ended before the time that was asked for."""

    def knows(self, target: str) -> bool:
        """Return whether the name means a removed task, even if none of its lines are wanted."""
        return any(log.is_meant_by(target) for log in (*self.logs.values(), *self.older))

    def explained(self, error: NotFound) -> NotFound:
        """Return the error for an unknown name. A silent node may have logs of that name."""
        if not self.silent:
            return error
        names = listed(self.silent, most=5)
        doubt = f"if it was removed, its logs may lie on {names}, from which no answer came"
        return NotFound(f"{error.message}; {doubt}", hint=error.hint)


async def find_kept_logs(
    client: Client, view: View, targets: Sequence[str], since_ms: int | None = None
) -> Kept:
    """Return the kept logs of these names.

    A service that was removed and deployed again has its earlier logs only with `since_ms`.
    """
    body = codec.unstructure(KeptRequest(targets=tuple(targets)))
    found: list[KeptLog] = []
    silent, turns = {node.name for node in view.servers()}, asyncio.Semaphore(ASKED_TOGETHER)

    async def ask(node: Node) -> None:
        with suppress(MeshswarmError, TimeoutError):  # the node stays among the silent
            async with turns, asyncio.timeout(ANSWER_S):
                link = await client.reach(node.id)
                reply = await link.call(LIST_KEPT, body, timeout_s=ANSWER_S)
                found.extend(codec.decode(b"".join(reply.payloads), list[KeptLog], lenient=True))
            silent.discard(node.name)

    away = (NodeState.DOWN, NodeState.SUSPECT)
    async with asyncio.TaskGroup() as group:
        for node in (server for server in view.servers() if server.state not in away):
            group.create_task(ask(node), name="kept logs")
    found = [x for x in found if x.gap != COPYING or x.task.id not in view.tasks]  # read it live
    if since_ms is None:
        present = view.service_ids
        found = [x for x in found if present.get(x.task.service_name) in (None, x.task.service_id)]
    logs = {log.task.id: log for log in found if log.kept_at_ms >= (since_ms or 0)}
    return Kept(logs, sorted(silent), [log for log in found if log.task.id not in logs])


def tell_limits(kept: Kept, since_ms: int | None, tell: Tell) -> None:
    """Say where kept logs may be missing."""
    if kept.silent:
        names = listed(kept.silent, most=5)
        tell(warning(f"the lines of removed tasks may be missing: no answer from {names}"))
    if since_ms is not None and now_ms() - since_ms > KEPT_DAYS * 86_400_000 + 60_000:
        tell(note(f"the lines of tasks that were removed more than {KEPT_DAYS} days ago are gone"))


async def read_kept(client: Client, task: Task, tail: int | None) -> AsyncGenerator[TaskLines]:
    """Yield the lines of a kept log. Raises as `Client.task_logs` does."""
    link, wanted = (
        await client.reach(task.node_id or NodeId("")),
        KeptRequest(targets=(task.id,), tail=tail),
    )
    async with link.stream(READ_KEPT, codec.unstructure(wanted)) as chunks:
        async for chunk in chunks:
            yield codec.structure(chunk.body, TaskLines, lenient=True)
