"""The output of tasks in Docker's frames. The state and the tasks' lines are made up."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

from starlette.datastructures import QueryParams

from meshswarm.answers import TaskLines
from meshswarm.api.docker import logs
from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.model.node import NodeState
from meshswarm.model.task import TaskState
from tests.support import builders
from tests.support.managers import until

N1, N2 = builders.node("n1"), builders.node("n2", state=NodeState.DOWN)
WEB = builders.service("web")


class Cluster:
    """Each task writes its id to both streams. A followed one then stays open."""

    async def task_logs(self, task_id, *, follow, tail, since_ms):
        for stream in ("stdout", "stderr"):
            yield TaskLines(stream=stream, at_ms=1_500, lines=(task_id,))
        if follow:
            await asyncio.Event().wait()


@asynccontextmanager
async def streaming(monkeypatch, query, tasks):
    """Yield the frames as they come, each as its stream's number and its text."""
    feed, frames = ChangeFeed(builders.view([N1, N2], [WEB], tasks)), []
    monkeypatch.setattr(logs, "client_for", lambda *_: Cluster())
    monkeypatch.setattr(logs, "backend_of", lambda _: SimpleNamespace(feed=feed))

    async def send(message):
        data = message.get("body", b"")
        while data:
            end = 8 + int.from_bytes(data[4:8])
            frames.append((data[0], data[8:end].decode()))
            data = data[end:]

    request = SimpleNamespace(query_params=QueryParams(query))
    response = logs._Logs(request, WEB.spec.task, lambda view: view.tasks)
    async with asyncio.TaskGroup() as group:
        sending = group.create_task(response.stream_response(send))
        yield frames
        if "follow" in query:
            sending.cancel()


async def test_lines_name_their_task_and_a_lost_node_ends_the_stream_with_an_error(monkeypatch):
    tasks = [builders.task(WEB, 1, N1, id="t1"), builders.task(WEB, 2, N2)]
    async with streaming(monkeypatch, "stderr=1&details=1&timestamps=1", tasks) as frames:
        pass
    ids = "com.docker.swarm.node.id=id-n1,com.docker.swarm.service.id=id-web,"
    assert [
        (2, f"1970-01-01T00:00:01.500000000Z {ids}com.docker.swarm.task.id=t1 t1\n"),
        (3, "incomplete log stream: node n2 is down\n"),
    ] == frames


async def test_ended_tasks_do_not_count_against_the_limit_of_followed_ones(monkeypatch):
    slots = range(1, logs.MAX_FOLLOWED + 2)
    tasks = [builders.task(WEB, n, N1, TaskState.FAILED, id=f"old{n}") for n in slots]
    tasks += [builders.task(WEB, n, N1) for n in slots]
    async with streaming(monkeypatch, "stdout=1&follow=1", tasks) as frames:
        await until(lambda: len(frames) == len(tasks))
    reported = "meshswarm: no log of this task: 48 tasks are followed, the limit\n"
    assert [reported] == [text for stream, text in frames if stream == 2]
