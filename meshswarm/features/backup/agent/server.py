"""Answer the requests about the repository."""

from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.volumes.dump_commands import run_in_task
from meshswarm.features.backup.agent.fetching import Fetcher
from meshswarm.features.backup.agent.saving import Saver
from meshswarm.features.backup.repository import identify, open_for
from meshswarm.features.backup.restic import Restic
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_stream
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.model import backup_messages as calls
from meshswarm.model.backup import Restore


def serve_repository(
    endpoint: Endpoint,
    folder: Path,
    saver: Saver,
    fetcher: Fetcher,
    runtime_of: Callable[[TaskId], Runtime | None],
) -> None:
    """Register the methods. `folder` is restic's place on this node."""

    def serve[T](method: str, kind: type[T], work: Callable[[T], Awaitable[object]]) -> None:
        async def answer(request: Request) -> AsyncIterator[Chunk]:
            order = codec.decode(b"".join(request.payloads), kind, lenient=True)
            yield Chunk(None, (codec.encode(await work(order)),))

        serve_stream(endpoint, method, answer)

    def on(repository: calls.Repository) -> Restic:
        return Restic(repository, folder)

    def execute(command: calls.TaskCommand) -> Awaitable[None]:
        return run_in_task(runtime_of, command, "the command `restore`")

    serve(calls.OPEN, calls.OpenOrder, lambda order: open_for(on(order.repository), order.series))
    serve(calls.CHECK, calls.Repository, lambda repository: identify(on(repository)))
    serve(calls.UNLOCK, calls.Repository, lambda repository: on(repository).output("unlock"))
    serve(calls.SAVE, calls.SaveOrder, lambda order: saver.save(on(order.repository), order))
    serve(
        calls.FETCH,
        calls.FetchOrder,
        lambda order: fetcher.fetch(on(order.repository), order.restore, order.image),
    )
    serve(calls.EXECUTE, calls.TaskCommand, execute)
    serve(calls.DISCARD, Restore, fetcher.discard)
    if (archiver := saver.archiver) is not None:
        serve(calls.SHIP, calls.ShipOrder, lambda order: archiver.ship(on(order.repository), order))
