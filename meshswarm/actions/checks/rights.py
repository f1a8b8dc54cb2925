"""Report a missing permission before any conflict that the same change has."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from attrs import evolve

from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.model.access import AccessRole
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import Command
from meshswarm.store.view import Table


@asynccontextmanager
async def rights_first(client: Client, *commands: Command) -> AsyncIterator[None]:
    """Raise `Denied` in place of a `Conflict` if a manager would deny one of the commands."""
    try:
        yield
    except Conflict:
        await check_rights(client, *commands)
        raise


async def check_rights(client: Client, *commands: Command, is_plan: bool = False) -> None:
    """Raise `Denied` if the client is limited to stacks, and a manager would deny a command.

    For a plan, a client that may only look is judged as if it could deploy.
    """
    member = (await client.read(Table.MEMBERS)).members.get(client.member_id, client.stand_in)
    if member is not None and member.access.stacks:
        access = evolve(member.access, role=AccessRole.DEPLOY) if is_plan else member.access
        view = await client.read(*(table for table in Table if table is not Table.TASKS))
        for command in commands:
            check_command(command, member.name, access, view)
