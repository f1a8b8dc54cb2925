"""Choose a page's model, and give it only the state that the caller may read."""

from collections.abc import Callable, Mapping
from typing import Any

from attrs import evolve

from meshswarm.api.dashboard.lists import cluster, git, routes, stacks, volumes
from meshswarm.api.dashboard.lists.page import (
    ListPage,
    Reading,
)
from meshswarm.api.dashboard.models.hosts import about_quorum
from meshswarm.api.dashboard.models.survey import Scene
from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.model.access import Access
from meshswarm.store.guards.variables import readable_view
from meshswarm.store.persistent_map import Map

LISTS: Mapping[str, Callable[[Reading], ListPage | None]] = {
    "stacks": stacks.stacks_page,
    "stack": stacks.stack_page,
    "routes": routes.routes_page,
    "volumes": volumes.volumes_page,
    "events": cluster.events_page,
    "secrets": cluster.secrets_page,
    "users": cluster.users_page,
    "git": git.git_page,
    "add-node": cluster.add_node_page,
}
"""The model for each value of `Kind` that is a page of tables."""


def list_page(
    scene: Scene, kind: str, access: Access, *, name: str = "", revision: int = 0, search: str = ""
) -> ListPage | None:
    """Return the page of this kind; None if its object does not exist."""
    hidden: dict[str, Any] = {
        table.value: Map()
        for table, need in TABLE_NEEDS.items()
        if not access.role.includes(need.role)
    }
    view = evolve(readable_view(scene.survey.view, access), **hidden)
    page = LISTS[kind](
        Reading(
            view=view,
            survey=scene.survey,
            access=access,
            name=name,
            revision=revision,
            requests=scene.usage.requests,
            problems=scene.problems,
            verdicts=scene.verdicts,
        )
    )
    if page is None:
        return None
    sections = [
        section.narrowed(search)
        for section in page.sections
        if section.rows or section.note or section.text
    ]
    return evolve(page, says=about_quorum(scene.quorum) or page.says, sections=sections)
