"""Draw a live page from a scene, and measure the use of resources that it shows.

Drawing is pure, and also says what has changed since the page's last drawing.
"""

import asyncio
import re
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from enum import Enum

from attrs import Factory, evolve, frozen
from markupsafe import Markup

from meshswarm.actions.standby.takeovers import copy_statuses
from meshswarm.actions.vitals import requests_now
from meshswarm.answers import NodeStats, leader_of
from meshswarm.api.dashboard.lists.choice import LISTS, list_page
from meshswarm.api.dashboard.models import words
from meshswarm.api.dashboard.models.host_page import host_map, host_page
from meshswarm.api.dashboard.models.job_page import job_page
from meshswarm.api.dashboard.models.overview import NO_STACK, Filter, flag, overview
from meshswarm.api.dashboard.models.service_page import service_page, troubles_of
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.api.dashboard.models.usage import KEPT_MS, Usage, Week, percent, week_of, with_round
from meshswarm.api.dashboard.rendering import TEMPLATES, render
from meshswarm.api.dashboard.stream import pieces_event
from meshswarm.api.exchange import LOCAL_ADMIN, Backend
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId
from meshswarm.mesh.peers import Lane
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.node import NodeState
from meshswarm.model.vitals import WEEK, Point
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.lookups.standby import volume_groups_of
from meshswarm.store.view import View

TEMPLATES.globals.update(
    service_link=words.service_link,
    host_link=words.host_link,
    stack_link=words.stack_link,
    job_link=words.job_link,
    counted=words.counted,
    Age=words.Age,
    percent=percent,
    NO_STACK=NO_STACK,
)

_PART = re.compile(r'<!--part-->\s*(<\w+ id="([^"]+)".*?)<!--/part-->', re.DOTALL)
"""An element that is sent only if it has changed. Escaped text cannot contain these comments."""


class Kind(Enum):
    """The live pages. Each has a template of its name, unless it is one of `LISTS`."""

    OVERVIEW = "overview"
    SERVICE = "service"
    JOB = "job"
    HOSTS = "hosts"
    HOST = "host"
    STACKS = "stacks"
    STACK = "stack"
    ROUTES = "routes"
    VOLUMES = "volumes"
    EVENTS = "events"
    SECRETS = "secrets"
    USERS = "users"
    GIT = "git"
    ADD_NODE = "add-node"
    TOP = "top"
    """Only the top line, for pages that draw their content themselves."""


@frozen(kw_only=True)
class Subject:
    """The subject of a page. All browsers with the same subject share one drawing."""

    kind: Kind
    access: Access
    name: str = ""
    chosen: Filter = Filter()
    replica: str = ""
    """The replica whose logs the page of a service shows; empty for all."""
    revision: int = 0
    """The revision that the page of a stack shows; 0 for the latest."""


@frozen(kw_only=True)
class Drawing:
    """The HTML of a page, and the events that bring it to a browser."""

    flag: Markup
    content: Markup
    whole: bytes
    """The event for a browser with any other drawing."""
    change: bytes
    """The event for a browser with the previous drawing."""
    parts: Mapping[str, str] = Factory(dict)


def sources_of(scene: Scene, subject: Subject) -> tuple[object, ...]:
    """Return what the page is made from. While that stays equal, the page needs no new drawing."""
    survey = scene.survey
    if subject.kind is Kind.TOP:
        return (flag(scene),)
    if subject.kind.value in LISTS:
        return flag(scene), scene.quorum, survey, scene.problems, scene.verdicts
    service = survey.view.service_named(subject.name) if subject.kind is Kind.SERVICE else None
    if service is None:
        return flag(scene), scene.quorum, scene.usage, survey, scene.verdicts
    run = survey.view.runs.get(service.id)
    job = survey.view.jobs.get(run.job_id) if run and run.job_id else None
    state, groups = survey.states[service.id], volume_groups_of(survey.view, subject.name)
    return flag(scene), scene.quorum, scene.usage, state, job, groups, troubles_of(scene, state)


def drawn(scene: Scene, subject: Subject, before: Drawing | None = None) -> Drawing:
    """Return the drawing of a page; `before` itself if nothing has changed."""
    if subject.access.stacks:
        view = own_view(scene.survey.view, subject.access)
        usage = evolve(scene.usage, answers=())
        scene = evolve(scene, survey=surveyed(view, scene.survey.at_ms), usage=usage)
    tone, news = flag(scene)
    top = Markup('<span id="flag" class="{}">{}</span>').format(tone, news)
    if subject.kind is Kind.TOP:
        return drawing_of(top, None, before)
    # Without a leader no button would work.
    access = subject.access if scene.quorum.leader else Access(role=AccessRole.VIEW)
    page = _model(scene, subject)
    kind = subject.kind.value
    template = "missing" if page is None else "list" if kind in LISTS else kind
    html = render(f"{template}.html", access, page=page, subject=subject, view=scene.survey.view)
    return drawing_of(top, html, before)


def failure(subject: Subject) -> Drawing:
    """Return the drawing that stands for a page after a bug."""
    html = None if subject.kind is Kind.TOP else render("failed.html", subject.access)
    return drawing_of(Markup('<span id="flag"></span>'), html, None)


def _model(scene: Scene, subject: Subject) -> object | None:
    match subject.kind:
        case Kind.SERVICE:
            return service_page(scene, subject.name)
        case Kind.JOB:
            return job_page(scene, subject.name)
        case Kind.HOST:
            return host_page(scene, subject.name)
        case Kind.HOSTS:
            return host_map(scene, subject.chosen.q)
        case kind if kind.value in LISTS:
            name, revision, text = subject.name, subject.revision, subject.chosen.q
            return list_page(
                scene, kind.value, subject.access, name=name, revision=revision, search=text
            )
        case _:
            return overview(scene, subject.chosen)


def drawing_of(top: Markup, html: str | None, before: Drawing | None) -> Drawing:
    """Return the drawing with this flag and content. In its change, known parts are only named."""
    content = Markup(_PART.sub(r"\1", html or ""))
    if before is not None and (before.flag, before.content) == (top, content):
        return before
    known, parts = before.parts if before else {}, {}

    def shortened(part: re.Match[str]) -> str:
        parts[part[2]] = part[1]
        is_known = known.get(part[2]) == part[1]
        return f'<template data-same="{part[2]}"></template>\n' if is_known else part[1]

    def event(inner: str) -> bytes:
        return pieces_event([top] if html is None else [top, '<div id="content">', inner, "</div>"])

    change = event(_PART.sub(shortened, html or ""))
    return Drawing(flag=top, content=content, whole=event(content), change=change, parts=parts)


# --- asking the agents for measurements, while people look at the dashboard -----------------------

LEAST_PAUSE_S = 1.0
OPEN_PAUSE_S = 5.0
CLOSED_PAUSE_S = 30.0
"""The pauses between rounds: for a new page, while pages are open, and for an hour after that."""

NODES_PER_S = 10
TASKS_PER_S = 500
"""The pace of a round. It keeps the cost for the manager the same at any size."""

ANSWER_S = 4.0

MAX_REMEMBERED = 256
"""How many services and hosts are measured task by task: those that were looked at last."""


class Measurer:
    """Measures all hosts, and the tasks of the services and hosts whose pages were opened."""

    def __init__(self, backend: Backend, subjects: Callable[[], Collection[Subject]]) -> None:
        self.usage = Usage()
        self._backend = backend
        self._subjects = subjects
        self._seen: dict[tuple[Kind, str], float] = {}
        """When each page was last open, the latest last."""
        self._hurried = 0
        """The number of rounds that follow after the least pause. Processor time takes two."""
        self._woken = asyncio.Event()

    def note(self, subject: Subject) -> None:
        """Note that a page is open."""
        if subject.kind is Kind.TOP or subject.kind.value in LISTS:
            return
        if self._seen.pop((subject.kind, subject.name), None) is None:
            self._hurried = 2
            self._woken.set()
        self._seen[subject.kind, subject.name] = time.monotonic()
        if len(self._seen) > MAX_REMEMBERED:
            del self._seen[next(iter(self._seen))]

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            self._woken.clear()
            oldest = time.monotonic() - KEPT_MS / 1_000
            self._seen = {page: at for page, at in self._seen.items() if at >= oldest}
            if not self._seen:
                self.usage = Usage()
                await self._woken.wait()
                continue
            self._hurried = max(0, self._hurried - 1)
            await self._round()
            await self._pause()
            for subject in self._subjects():
                if (subject.kind, subject.name) in self._seen:
                    self.note(subject)

    async def _pause(self) -> None:
        paused_s = 0.0
        while paused_s < (OPEN_PAUSE_S if self._subjects() else CLOSED_PAUSE_S):
            await asyncio.sleep(LEAST_PAUSE_S)
            paused_s += LEAST_PAUSE_S
            if self._hurried:
                return

    async def _round(self) -> None:
        view, client = self._backend.view, self._backend.client_of(LOCAL_ADMIN)
        services, detailed = await asyncio.to_thread(targets, view, list(self._seen))
        answers: dict[NodeId, NodeStats] = {}

        async def ask(node_id: NodeId) -> None:
            with suppress(MeshswarmError, TimeoutError):  # the pages show a dash for this host
                async with asyncio.timeout(ANSWER_S):
                    answers[node_id] = await client.stats(node_id, tasks=node_id in detailed)

        async with asyncio.TaskGroup() as calls:
            for node in view.nodes.values():
                if node.state in (NodeState.READY, NodeState.UNSTABLE):
                    calls.create_task(ask(node.id), name=f"measure {node.name}")
                    tasks = len(view.tasks_by_node.get(node.id, ())) if node.id in detailed else 0
                    await asyncio.sleep(1 / NODES_PER_S + tasks / TASKS_PER_S)
        usage = await asyncio.to_thread(with_round, self.usage, view, answers, services, now_ms())
        copies = await copy_statuses(client, view) if services else {}
        requests, weeks = await requests_now(client, view), await self._weeks(client)
        managers = await client.statuses()
        usage = evolve(usage, answers=managers if leader_of(managers) else ())
        self.usage = evolve(usage, copies=copies, requests=requests, weeks=weeks)

    async def _weeks(self, client: Client) -> dict[str, Week]:
        """Return the week of each open page that has points."""
        weeks, kinds = {}, {Kind.SERVICE: "service", Kind.HOST: "node"}
        for subject in {f"{kinds[x.kind]}/{x.name}" for x in self._subjects() if x.kind in kinds}:
            data = b"".join((await client.call(Lane.DATA, WEEK, subject)).payloads)
            if points := await asyncio.to_thread(codec.decode, data, list[Point]):
                weeks[subject] = await asyncio.to_thread(week_of, points)
        return weeks


def targets(view: View, pages: Collection[tuple[Kind, str]]) -> tuple[set[ServiceId], set[NodeId]]:
    """Return the services of these pages, and the nodes whose tasks they show."""
    services = {view.service_ids.get(name) for kind, name in pages if kind is Kind.SERVICE}
    nodes = {view.node_ids.get(name) for kind, name in pages if kind is Kind.HOST}
    for service_id in filter(None, services):
        tasks = (view.tasks[task_id] for task_id in view.tasks_by_service.get(service_id, ()))
        nodes.update(task.node_id for task in tasks if task.is_live)
    return set(filter(None, services)), set(filter(None, nodes))
