"""Find the cluster that a command uses, and connect to it."""

import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options
from meshswarm.contexts.files import (
    DEV,
    FoundContext,
    built_in_contexts,
    choice,
    current,
    dev_context,
    dev_ended,
    existing,
    leave_dev,
)
from meshswarm.errors import NotFound
lazy from meshswarm.client import Client
lazy from meshswarm.contexts.connection import connect_by
lazy from meshswarm.contexts.line import context_in
lazy from meshswarm.settings import ClusterSection


def say_which(found: FoundContext) -> None:
    """Say which cluster is used, if the user may mean another one."""
    if "_MESHSWARM_COMPLETE" in os.environ:
        return
    if found.is_chosen:
        if dev_context() not in (None, found.file):
            say(f"using the context {found.name}; `--context dev` names the dev cluster")
    elif found.name == DEV and (earlier := choice()) not in (None, DEV):
        say(f"using the dev cluster; `meshswarm dev stop` returns to {earlier}")
    elif len(built_in_contexts()) > 1 or dev_ended().exists():
        say(f"using the cluster of {found.file}; `--context PATH` names another")


def now_used() -> str:
    """Return which context commands use now, for the end of a sentence."""
    try:
        return f"commands now use {current().name}"
    except NotFound as error:
        return error.message


def return_from_dev() -> None:
    """Let commands return from a dev cluster that the user has stopped, and say where they go."""
    leave_dev()
    if choice() is not None or built_in_contexts():
        say(now_used())


def cluster_used(options: Options) -> ClusterSection:
    """Return the cluster of the client context that a command uses with these options.

    :raises MeshswarmError: if there is none, or if it is not valid.
    """
    named = options.context
    return context_in(current().file if named is None else existing(named)).cluster


def connect(
    named: Path | None, on_wait: Callable[[str], None] = say
) -> AbstractAsyncContextManager[Client]:
    """Return the connection to the cluster of this context file, or of the current context."""
    if named is None:
        say_which(found := current())
        named = found.file
    return connect_by(named, on_wait)


def ask[T](options: Options, work: Callable[[Client], Awaitable[T]]) -> T:
    """Connect to the cluster, and return the result of `work`."""
    return options.ask(work)
