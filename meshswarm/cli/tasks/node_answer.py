"""Open a pipe to a task, and say on stderr which node is waited for."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager

from meshswarm.actions.node_answer import watching_node
from meshswarm.actions.task_selector import label
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.cli.terminal.messages import say
from meshswarm.client import Client
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.task import Task
from meshswarm.store.view import View


@asynccontextmanager
async def pipe_to(
    client: Client, view: View, task: Task, request: PipeRequest
) -> AsyncIterator[RemotePipe]:
    """Open a pipe to a running task, and close it at the end of the block.

    :raises Unavailable: if the task's node does not answer.
    """
    name = label(view, task)
    async with AsyncExitStack() as stack:
        async with answer_of_node(client, task, name, cannot=f"{name} cannot be reached: "):
            pipe = await stack.enter_async_context(client.pipe(task.id, request))
        yield pipe


def answer_of_node(
    client: Client, task: Task, name: str, *, cannot: str = "", is_quiet: bool = False
) -> AbstractAsyncContextManager[None]:
    """Watch the task's node as `watching_node` does, and print its notices."""
    return watching_node(
        client, task, name, lambda notice: say(str(notice)), cannot=cannot, is_quiet=is_quiet
    )
