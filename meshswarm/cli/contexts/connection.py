"""Find the cluster that a command uses, and connect to it."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

from meshswarm.actions.user_folders import hosts_folder, state_home
from meshswarm.cli.contexts.files import (
    SYSTEM,
    USER,
    Found,
    built_in_contexts,
    current,
    dev_context,
    dev_ended,
    existing,
)
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options
from meshswarm.errors import MeshswarmError, NotFound, first_of

if TYPE_CHECKING:
    from meshswarm.client import Client
    from meshswarm.settings import ClusterSection

T = TypeVar("T")


def say_which(found: Found) -> None:
    """Say which cluster is used, if the user may mean another one."""
    if "_MESHSWARM_COMPLETE" in os.environ:
        return
    if found.is_chosen:
        if dev_context() not in (None, found.file):
            say(f"using the context {found.name}; `--context dev` names the dev cluster")
    elif len(built_in_contexts()) > 1 or dev_ended().exists():
        say(f"using the cluster of {found.file}; `--context PATH` names another")


def cluster_used(options: Options) -> "ClusterSection":
    """Return the cluster of the client context that a command uses with these options.

    :raises MeshswarmError: if there is none, or if it is not valid.
    """
    from meshswarm.cli.contexts.line import context_in

    named = options.context
    return context_in(current().file if named is None else existing(named)).cluster


def context_for(cluster_id: str, named: Path | None) -> Path | None:
    """Return a context of this cluster, for commands about the node of this host; None if there is
    none. The one that other commands use comes first, then those that `cluster init` writes."""
    from meshswarm.cli.contexts.line import context_in

    files = [file for name, file in built_in_contexts().items() if name in (USER, SYSTEM)]
    with suppress(NotFound):
        files.insert(0, named or current().file)
    for file in files:
        with suppress(MeshswarmError):  # a context that cannot be used is of no cluster
            if context_in(file).cluster.id == cluster_id:
                return file
    return None


@asynccontextmanager
async def connect(
    named: Path | None, on_wait: Callable[[str], None] = say
) -> AsyncIterator["Client"]:
    """Yield a client of the cluster that this context file describes, or the current context."""
    from meshswarm.cli.contexts.known_managers import present_managers
    from meshswarm.cli.contexts.line import context_in
    from meshswarm.client import connected
    from meshswarm.mesh.peers import Peer, PeerRole

    if named is None:
        found = current()
        context = context_in(found.file)
        say_which(found)
    else:
        context = context_in(existing(named))
    managers = [
        Peer(
            name=manager.name,
            role=PeerRole.MANAGER,
            public_key=manager.public_key,
            address=manager.address,
        )
        for manager in context.managers
    ]
    pair, name = context.keys, context.client
    with _route_to(context.cluster.id) as route:
        managers = await present_managers(context.cluster.id, pair, name, managers, route)
        async with connected(
            pair,
            name=name,
            managers=managers,
            on_wait=on_wait,
            addresses_file=state_home() / "addresses",
        ) as client:
            yield client


def _route_to(cluster_id: str) -> AbstractContextManager[Callable[[str], str]]:
    """Return the way to the addresses of managers, which may be a tunnel through ssh."""
    if not os.path.exists(hosts_folder() / cluster_id):
        return nullcontext(str)
    from meshswarm.actions.hosts.known import route_to

    return route_to(cluster_id)


def ask(options: Options, work: Callable[["Client"], Awaitable[T]]) -> T:
    """Connect to the cluster, and return the result of `work`."""

    import asyncio

    async def session() -> T:
        async with options.connect(options.context) as client:
            if options.stale:
                from meshswarm.cli.contexts.old_state import OldState

                client = cast("Client", OldState(client))
            return await work(client)

    try:
        return asyncio.run(session())
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
