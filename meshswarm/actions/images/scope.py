"""Decide for which stacks the name of a pushed image holds."""

import re
from collections.abc import Sequence

from attrs import evolve

from meshswarm.actions.events import Accepted, Tell
from meshswarm.client import Client
from meshswarm.errors import Denied, Invalid, NotFound
from meshswarm.model.access import AccessRole, Need, check_role
from meshswarm.model.image import familiar
from meshswarm.store.lookups.names import meant
from meshswarm.store.topics.images import RemoveImage
from meshswarm.store.view import Table, View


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
    previews = member.access.previews
    if not stacks or (previews is not None and stack.startswith(previews.prefix)):
        return stack
    if stack in stacks or (not stack and len(stacks) == 1):
        return stack or stacks[0]
    raise Denied(
        f"{member.name} may only change the images of {', '.join(stacks)}",
        hint=f"name one of these stacks: --stack {stacks[0]}",
    )


async def remove(
    client: Client, names: Sequence[str], stack: str, tell: Tell, *, force: bool
) -> None:
    """Remove these names from the scope, and report each effect at once."""
    view = await client.read(Table.IMAGES, Table.MEMBERS)
    scope = scope_of(client, view, stack)
    for command in dict.fromkeys(removal(view, name, scope) for name in names):
        tell(Accepted((await client.propose(evolve(command, force=force))).effects))


def removal(view: View, text: str, stack: str) -> RemoveImage:
    """Return the command that removes a name, or the image whose digest begins with `text`."""
    names = [name for image in view.images.values() for name in image.names if name.is_current]
    stacks = sorted(name.stack for name in names if name.name == familiar(text))
    if stack in stacks:
        return RemoveImage(name=text, stack=stack)
    if len(stacks) == 1 and not stack:
        return RemoveImage(name=text, stack=stacks[0])
    if stacks:
        owners = ", ".join(f"stack {owner}" if owner else "all stacks" for owner in stacks)
        raise NotFound(
            f"image {text} was pushed for {owners}",
            hint=None if stack else f"meshswarm image rm {text} --stack {stacks[0]}",
        )
    digits = text.removeprefix("sha256:")
    found = [image for image in view.images if image.startswith(f"sha256:{digits}")]
    if not found or not re.fullmatch("[0-9a-f]{4,}", digits):
        hint = meant(text, {name.name for name in names}, "meshswarm image ls")
        raise NotFound(f"the cluster has no image {text!r}", hint=hint)
    if len(found) > 1:
        raise Invalid(f"{len(found)} digests begin with {text}", hint="give more of the digest")
    return RemoveImage(name=found[0], stack=stack if view.images[found[0]].manifest.files else "")
