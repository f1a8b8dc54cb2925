"""Draw a live page from a scene, and say what has changed since its last drawing. Pure."""

import re
from collections.abc import Mapping
from enum import Enum

from attrs import Factory, evolve, frozen
from markupsafe import Markup

from meshswarm.api.dashboard.lists.choice import LISTS, list_page
from meshswarm.api.dashboard.models import words
from meshswarm.api.dashboard.models.host_page import host_map, host_page
from meshswarm.api.dashboard.models.job_page import job_page
from meshswarm.api.dashboard.models.overview import NO_STACK, Filter, flag, overview
from meshswarm.api.dashboard.models.service_page import service_page, troubles_of
from meshswarm.api.dashboard.models.survey import Scene, surveyed
from meshswarm.api.dashboard.models.usage import percent
from meshswarm.api.dashboard.rendering import TEMPLATES, render
from meshswarm.api.dashboard.stream import pieces_event
from meshswarm.model.access import Access, AccessRole
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.lookups.volume_groups import volume_groups_of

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
