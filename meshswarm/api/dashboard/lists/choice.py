"""Choose a page's model, and give it only the state that the caller may read.

The small pages are made here too: events, secrets, users, and how to add a node.
"""

from collections.abc import Callable, Mapping
from typing import Any

from attrs import evolve

from meshswarm.api.dashboard.lists import git, routes, stacks, volumes
from meshswarm.api.dashboard.lists.page import (
    ListPage,
    Reading,
    Row,
    Section,
    ago,
    joined,
    workload_link,
)
from meshswarm.api.dashboard.models.hosts import about_quorum
from meshswarm.api.dashboard.models.survey import Scene, without_repeats
from meshswarm.api.dashboard.models.words import (
    Link,
    Part,
    Sentence,
    counted,
    host_link,
    service_link,
    stack_link,
)
from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.model.access import Access
from meshswarm.model.file import FileKind
from meshswarm.model.member import MemberRole
from meshswarm.reports.event_history import past
from meshswarm.reports.wording import Tone
from meshswarm.store.guards.variables import readable_view
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.persistent_map import Map


def events_page(reading: Reading) -> ListPage:
    """Return the page of the events that the state still describes, the latest first."""
    view, rows = reading.view, []
    for repeated in without_repeats(reversed(past(view))):
        name: Part = repeated.name
        if repeated.service and repeated.service in view.service_ids:
            name = Link(repeated.name, service_link(repeated.service).address)
        elif repeated.kind in ("node", "stack"):
            name = (
                host_link(repeated.name) if repeated.kind == "node" else stack_link(repeated.name)
            )
        elif repeated.kind == "git":
            name = stack_link(repeated.stack) if repeated.stack else Link(repeated.name, "/ui/git")
        times = f" ({repeated.times} times)" if repeated.times > 1 else ""
        rows.append(Row((name, ago(repeated.at_ms), repeated.kind, repeated.words + times)))
    lead = ("The last event was ", *rows[0].parts[1], ".") if rows else ("Nothing has happened.",)
    says = Sentence(Tone.OK, lead, f"The cluster remembers {counted(len(rows), 'event')}.")
    note = "The search narrows this list. `meshswarm cluster log` shows who changed what."
    return ListPage([says], [Section("Events", ("Name", "When", "Kind", "Event"), rows, note)])


def secrets_page(reading: Reading) -> ListPage:
    """Return the page with the names of the secrets, and the services and jobs that use them."""
    view = reading.view
    specs = {
        service.spec.name: service.spec
        for service in view.services.values()
        if not is_of_job(view, service)
    }
    specs |= {job.spec.name: job.spec.service for job in view.jobs.values()}
    users: dict[str, list[Part]] = {}
    for name, spec in sorted(specs.items()):
        for secret in {use.source for use in spec.task.files if use.kind is FileKind.SECRET}:
            users.setdefault(secret, []).append(workload_link(view, name))
    rows = [
        Row((name, joined(users.get(name, ["no service"])), ago(secret.updated_at_ms)))
        for name, secret in sorted(view.secrets.items())
    ]
    has = f"The cluster has {counted(len(rows), 'secret')}."
    note = "`meshswarm secret create NAME FILE` stores a secret."
    section = Section("Secrets", ("Secret", "Used by", "Changed"), rows, note)
    return ListPage([Sentence(Tone.OK, (has,), "No page shows a secret's value.")], [section])


def users_page(reading: Reading) -> ListPage:
    """Return the page of the clients whose keys are valid."""
    rows = [
        Row(
            (
                member.name,
                member.access.role.value,
                ", ".join(member.access.stacks),
                ago(member.since_ms),
            )
        )
        for member in sorted(reading.view.members.values(), key=lambda member: member.name)
        if member.role is MemberRole.CLIENT and not member.is_removed
    ]
    says = Sentence(Tone.OK, (f"{counted(len(rows), 'user has', 'users have')} a key.",))
    note = (
        "An admin adds a user with `meshswarm client add NAME --role deploy`, "
        "and removes one with `meshswarm client revoke NAME`."
    )
    return ListPage([says], [Section("Users", ("User", "Role", "Limited to", "Added"), rows, note)])


def add_node_page(_: Reading) -> ListPage:
    """Return the page with the commands that add a node. It has no token, which is a secret."""
    says = [
        Sentence(Tone.OK, ("One line adds a node.",), "Run it on your own machine, as an admin."),
        Sentence(Tone.OK, (), "The node becomes a worker, or a manager if you add `--manager`."),
    ]
    with_ssh = Section(
        "With SSH",
        note="This installs meshswarm and Docker on the host, and lets it join.",
        text="meshswarm node add root@HOST --docker",
    )
    with_token = Section(
        "Without SSH",
        note="This prints a line with a secret token. Run that line on a host that has meshswarm.",
        text="meshswarm cluster token create --uses 1 --expires 1h",
    )
    return ListPage(says, [with_ssh, with_token])


# --- the choice of a page -------------------------------------------------------------------------

LISTS: Mapping[str, Callable[[Reading], ListPage | None]] = {
    "stacks": stacks.stacks_page,
    "stack": stacks.stack_page,
    "routes": routes.routes_page,
    "volumes": volumes.volumes_page,
    "events": events_page,
    "secrets": secrets_page,
    "users": users_page,
    "git": git.git_page,
    "add-node": add_node_page,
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
