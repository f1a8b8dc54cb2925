"""Find the images with both `build` and `image` that only a build can supply.

As in Compose, an image that an engine has comes first, then a registry's, and then a build.
"""

from collections.abc import Collection, Sequence

from meshswarm.actions.events import Tell, note
from meshswarm.actions.images.engine_check import is_other_build
from meshswarm.actions.registries.pins import Copies, Unresolved, has_same_image, present_digest
from meshswarm.actions.registries.resolving import TABLES, Survey
from meshswarm.client import Client
from meshswarm.model.image import familiar
from meshswarm.model.registry import AnswerKind, registries_of
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.lookups.images import asking_nodes
from meshswarm.store.view import Table, View


async def missing_images(
    client: Client, stack: StackSpec, names: Collection[str], tell: Tell
) -> set[str]:
    """Return those of the `familiar` names that neither the nodes nor a registry supply."""
    users = [spec for spec in specs_of(stack) if _name(spec) in names]
    if not users:
        return set()
    view = await client.read(*TABLES, Table.TASKS, Table.REVISIONS)
    pinned = {_name(spec) for spec in users if present_digest(view, spec)}
    users = [spec for spec in users if _name(spec) not in pinned]
    survey = Survey(client, asking_nodes(view), users)
    await survey.ask_engines()
    missing = _not_on_nodes(view, [(spec, survey.copies_of(spec)) for spec in users])
    taken = {_name(spec) for spec in users if _is_taken(view, spec, survey.copies_of(spec))}
    pulling = [
        spec for spec in users if _name(spec) in missing - taken and registries_of(spec.task, ())
    ]
    for name, answer in (await survey.ask_registries(pulling)).items():
        if answer.verdict is AnswerKind.ACCEPTED:
            missing.discard(name)
        else:
            reason = Unresolved(image=name, answer=answer, fallback="").reason
            tell(note(f"{reason}, so it needs a build"))
    return missing | taken


def _not_on_nodes(view: View, users: Sequence[tuple[ServiceSpec, Copies]]) -> set[str]:
    """Return the images that the engines lack for a service.

    An image that was built or loaded on some nodes only would fail on the others. But a service
    that already has such an image keeps it, since a build would replace its tasks.
    """
    in_use = {_name(spec) for spec, copies in users if any(copies) and has_same_image(view, spec)}
    return {
        _name(spec)
        for spec, copies in users
        if not (copies and all(copies)) and not any(copy and copy.is_pulled for copy in copies)
    } - in_use


def _is_taken(view: View, spec: ServiceSpec, copies: Copies) -> bool:
    """Return whether an engine has another stack's build under the name of the service's image."""
    return any(copy and is_other_build(view, spec, copy) for copy in copies)


def _name(spec: ServiceSpec) -> str:
    return familiar(spec.task.image or "")
