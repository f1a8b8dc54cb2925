"""Show what one manager knows, for `--stale`: it works without a majority, and may be old."""

from contextlib import aclosing
from typing import Any

import typer

from meshswarm.answers import FileRow
from meshswarm.calls.attempts import MARKS
from meshswarm.cli.terminal.messages import say
from meshswarm.client import Client
from meshswarm.formats.wording import age
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import whole_of
from meshswarm.model.file import FileKind
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.handlers.files import listing
from meshswarm.store.view import Table, View
from meshswarm.store.view_encoding import decode_view


class OldState:
    """A client whose `read` returns the state of the first manager that answers."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        """Do everything else as the client does."""
        return getattr(self._client, name)

    async def read(self, *tables: Table) -> View:
        """Return these tables, or all, and say how old they are.

        Raises `Unavailable` if no manager answers.
        """
        body = {"tables": [table.value for table in tables or Table], **MARKS}
        chunks = self._client.chunks(Lane.DATA, "read.old", lambda: body, resume=False)
        async with aclosing(chunks) as found:
            manager = (await anext(found)).body
            view = decode_view(b"".join([whole_of(chunk) async for chunk in found]))
        last = f"{age(view.clock_ms, now_ms())} ago"
        say(f"this is what {manager} knows: its last change was {last}, later ones may be missing")
        return view

    async def files(self, kind: FileKind) -> list[FileRow]:
        """Return all configs or secrets, by name, without their contents."""
        return listing(await self.read(), kind)

    def watch(self, *_: Table) -> Any:
        """Refuse to wait for changes, which a manager without a majority does not get."""
        raise typer.BadParameter("an old state does not change", param_hint="--stale, --watch")

    watch_files = watch
