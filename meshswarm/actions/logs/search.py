"""Search the logs of many services for a text, and keep the last matches with their context."""

import heapq
import re
from collections.abc import Iterator, Sequence

from attrs import evolve, frozen

from meshswarm.actions.events import Tell
from meshswarm.actions.logs.choice import later_tasks, services_of
from meshswarm.actions.logs.order import Line
from meshswarm.actions.logs.read import TABLES, TASKS_MAX, LogRequest, read_logs
from meshswarm.client import Client
from meshswarm.store.view import Table, View

COLOUR = r"\x1b\[[0-9;?]*[ -/]*[@-~]"
"""The pattern of a colour, or of another command for terminals."""


@frozen
class Found:
    """The result of a search."""

    total: int
    """The number of matching lines."""
    lines: Sequence[Line]
    """The last of them with their context. The lines of one group stay together."""


def pattern_for(text: str) -> re.Pattern[str]:
    """Return the pattern for the text as people see it: in any case, and through colours."""
    letters = f"(?:{COLOUR})*".join(map(re.escape, text))
    return re.compile(rf"(?:\A|{COLOUR})[^\x1b]*?{letters}", re.IGNORECASE)


def searched_services(view: View, target: str, stacks: Sequence[str] = ()) -> list[str]:
    """Return the services of a stack, or all kept runs of a job. Other targets stay as they are.

    Without a target, return all services, or those of `stacks` for a key that is limited to them.
    """
    if not target:
        specs = (service.spec for service in view.sorted_services())
        own = (spec for spec in specs if not stacks or spec.stack in stacks)
        return [spec.name for spec in own if not spec.task.is_one_off]
    job = None if target in view.service_ids or target in view.stacks else view.job_named(target)
    if job is not None:
        return [view.services[run.service_id].spec.name for run in view.runs_of(job.id)]
    return services_of(view, target)


def _batches(view: View, names: Sequence[str]) -> Iterator[list[str]]:
    """Yield the names in parts whose tasks can be read at the same time."""
    batch: list[str] = []
    size = 0
    for name in names:
        tasks = len(later_tasks(view, [name], ()))
        if batch and size + tasks > TASKS_MAX:
            yield batch
            batch, size = [], 0
        batch.append(name)
        size += tasks
    if batch:
        yield batch


async def search_logs(
    client: Client, target: str, text: str, *, around: int, tail: int, most: int, tell: Tell
) -> Found:
    """Search the last `tail` lines of each task, and return at most `most` lines.

    :raises NotFound: if the target does not exist.
    """
    view = await client.read(*TABLES, Table.STACKS, Table.JOBS, Table.RUNS, Table.MEMBERS)
    member = view.members.get(client.member_id, client.stand_in)
    names = searched_services(view, target, member.access.stacks if member else ())
    grep = pattern_for(text) if text else None
    request = LogRequest(targets=(), tail=tail, grep=grep, around=around)
    last: list[tuple[tuple[int, int], int, Line]] = []
    groups: dict[str, tuple[int, int]] = {}
    """The time and the number of the first line of each task's latest group."""
    total = number = 0

    async def keep(lines: Sequence[Line]) -> None:
        nonlocal total, number
        for line in lines:
            total, number = total + (not line.is_context), number + 1
            if line.begins_group or not (grep and around) or line.task.id not in groups:
                groups[line.task.id] = (line.at_ms or 0, number)
            add = heapq.heappush if len(last) < most else heapq.heappushpop
            add(last, (groups[line.task.id], number, line))

    for batch in _batches(view, names):
        await read_logs(client, evolve(request, targets=batch), keep, tell, view)
    return Found(total, [line for _, _, line in sorted(last)])
