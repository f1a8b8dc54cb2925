"""Report a missing permission before any conflict that the same change has."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import Command
from meshswarm.store.view import Table


@asynccontextmanager
async def rights_first(client: Client, *commands: Command) -> AsyncIterator[None]:
    """Raise `Denied` in place of a `Conflict` if a manager would deny one of the commands."""
    try:
        yield
    except Conflict:
        member = (await client.read(Table.MEMBERS)).members.get(client.member_id, client.stand_in)
        if member is not None and member.access.stacks:
            view = await client.read(*(table for table in Table if table is not Table.TASKS))
            for command in commands:
                check_command(command, member.name, member.access, view)
        raise
