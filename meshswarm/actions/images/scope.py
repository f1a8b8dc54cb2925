"""Decide for which stacks the name of a pushed image holds."""

from meshswarm.client import Client
from meshswarm.errors import Denied
from meshswarm.model.access import AccessRole, Need, check_role
from meshswarm.store.view import View


def scope_of(client: Client, view: View, stack: str) -> str:
    """Return the stack for which a name holds; empty if it holds for all.

    That is `stack`, or the only stack of a limited client. Managers enforce the limits too. This
    check only refuses before an image is read and sent.
    """
    member = view.members.get(client.member_id, client.stand_in)
    if member is None:
        return stack
    check_role(member.name, member.access, Need(AccessRole.DEPLOY, "changing images"))
    stacks = member.access.stacks
    if not stacks:
        return stack
    if stack in stacks or (not stack and len(stacks) == 1):
        return stack or stacks[0]
    raise Denied(
        f"{member.name} may only change the images of {', '.join(stacks)}",
        hint=f"name one of these stacks: --stack {stacks[0]}",
    )
