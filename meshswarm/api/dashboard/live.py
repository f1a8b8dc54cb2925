"""Keep the open pages current. Each page is drawn once, however many browsers show it.

Views never change, so a thread can survey and draw while the event loop goes on. After such work
the dashboard rests in proportion to its cost: a large, busy cluster gets slower pages, and never a
slower manager.
"""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from meshswarm.api.backend import LOCAL_ADMIN, Backend
from meshswarm.api.dashboard.children import VERDICTS, run_child
from meshswarm.api.dashboard.drawing import Drawing, Kind, Subject, drawn, failure, sources_of
from meshswarm.api.dashboard.lists.stacks import stack_names
from meshswarm.api.dashboard.logs import Logs
from meshswarm.api.dashboard.measuring import Measurer
from meshswarm.api.dashboard.models.survey import Quorum, Scene, surveyed
from meshswarm.api.dashboard.stream import BEAT_S, SHARE_OF_TURN, event
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.verdict import Verdict, Verdicts
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.api")

MAX_BROWSERS = 1_000
"""The pages that may be open on one manager."""

LOOK_S = 0.5
"""The time between two looks for news."""

REST_AFTER_NEWS = 5
REST_AFTER_TIME = 50
"""How many times as long as it has worked the dashboard rests: after a change of the cluster, and
after new measurements or the mere passing of time."""

RETELL_MS, CALM_RETELL_MS = 2_000, 20_000
"""How old the words on a service in trouble may get, such as `starts in 4 s`, and all others. Time
alone makes a backup too old, and ends the alert on lost writes."""

FORGET_S = 600.0
"""How long the survey is kept after the last page was closed."""

RETRY_S = 5.0

JUDGED = (Kind.OVERVIEW, Kind.STACKS, Kind.STACK, Kind.VOLUMES)
"""The pages that show verdicts."""


class _Channel:
    """One page and its browsers."""

    def __init__(self) -> None:
        self.drawing: Drawing | None = None
        self.number = 0
        """Counts the drawings, so that a browser knows whether it has missed one."""
        self.sources: tuple[object, ...] = ()
        self.browsers: set[asyncio.Event] = set()

    def show(self, drawing: Drawing) -> None:
        if drawing is not self.drawing:
            self.drawing, self.number = drawing, self.number + 1
            for browser in self.browsers:
                browser.set()


class Dashboard:
    """The open pages of one manager, with their measurements and logs."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._channels: dict[Subject, _Channel] = {}
        self._browsers = 0
        self._opened = asyncio.Event()
        self._scene: Scene | None = None
        self._worked_s = 0.0
        self._news_at = self._time_at = 0.0
        """When the rests end, by the monotonic clock."""
        self.measurer = Measurer(backend, self._channels.keys)
        self.judge = Judge(backend, lambda: any(x.kind in JUDGED for x in self._channels))
        self.logs = Logs(backend)

    async def run(self) -> None:
        """Work until cancelled. A bug is logged, and never ends the manager."""
        async with asyncio.TaskGroup() as parts:
            for work in (self._draw_pages, self.measurer.run, self.judge.run, self.logs.run):
                parts.create_task(_keep_running(work), name=f"dashboard {work.__qualname__}")

    async def drawing(self, subject: Subject) -> Drawing:
        """Return the present drawing of a page."""
        with self._watching(subject) as (channel, changed):
            while channel.drawing is None:
                await changed.wait()
            await self._backend.feed.turns.next(SHARE_OF_TURN)
            return channel.drawing

    def knows(self, subject: Subject) -> bool:
        """Return whether the stack, service, job or host of a page exists."""
        view = own_view(self._backend.view, subject.access)
        if subject.kind is Kind.STACK:
            return subject.name in stack_names(view)
        names: dict[Kind, Container[str]] = {
            Kind.SERVICE: view.service_ids,
            Kind.JOB: view.job_ids,
            Kind.HOST: view.node_ids,
        }
        return not subject.name or subject.name in names[subject.kind]

    def check_page_limit(self) -> None:
        """Raise `Unavailable` if no further page may be opened."""
        if self._browsers >= MAX_BROWSERS:
            raise Unavailable(
                f"{MAX_BROWSERS:,} pages are open on this manager, which is its limit",
                hint="close some, or use another manager",
            )

    async def events(self, subject: Subject) -> AsyncGenerator[bytes]:
        """Yield the manager's name, the page, then its changes and heartbeats.

        The stream may come from another manager than the page. A slow browser skips drawings.
        """
        with self._watching(subject) as (channel, changed):
            yield event("manager", self._backend.settings.node.name)
            sent = 0
            while True:
                changed.clear()
                await self._backend.feed.turns.next(SHARE_OF_TURN)
                if channel.drawing is None or channel.number == sent:
                    yield event("beat", now_ms())
                else:
                    is_next, sent = sent > 0 and channel.number == sent + 1, channel.number
                    yield channel.drawing.change if is_next else channel.drawing.whole
                with suppress(TimeoutError):
                    async with asyncio.timeout(BEAT_S):
                        await changed.wait()

    @contextmanager
    def _watching(self, subject: Subject) -> Iterator[tuple[_Channel, asyncio.Event]]:
        if subject not in self._channels:
            self._channels[subject] = _Channel()
            self._opened.set()
            self.measurer.note(subject)
        channel, changed = self._channels[subject], asyncio.Event()
        channel.browsers.add(changed)
        self._browsers += 1
        try:
            yield channel, changed
        finally:
            self._browsers -= 1
            channel.browsers.remove(changed)
            if not channel.browsers:
                del self._channels[subject]

    async def _draw_pages(self) -> None:
        while True:
            self._worked_s = 0.0
            self._opened.clear()
            if self._channels:
                await self._draw_once()
            patience_s = LOOK_S if self._channels else FORGET_S if self._scene else None
            try:
                async with asyncio.timeout(patience_s):
                    await self._opened.wait()
            except TimeoutError:
                if patience_s == FORGET_S:
                    self._scene = None

    async def _draw_once(self) -> None:
        """Bring the scene and all pages up to date, as far as the rests allow."""
        before = self._scene
        try:
            scene = self._scene = await self._next_scene(before)
        except Exception:  # no browser may wait for ever; `_keep_running` logs it and tries again
            for subject, channel in self._channels.items():
                channel.sources = ()
                channel.show(failure(subject))
            raise
        due = dict(self._channels) if scene is not before else {}
        while due or self._new():
            subject = next(iter(self._new() or due))  # a browser waits for a new page
            due.pop(subject, None)
            if subject in self._channels:
                await self._draw(scene, subject, self._channels[subject])
        if scene is not before:
            has_news = before is None or before.survey.view is not scene.survey.view
            if has_news:
                self._news_at = time.monotonic() + REST_AFTER_NEWS * self._worked_s
            else:
                self._time_at = time.monotonic() + REST_AFTER_TIME * self._worked_s

    def _new(self) -> list[Subject]:
        return [subject for subject, channel in self._channels.items() if not channel.sources]

    async def _next_scene(self, before: Scene | None) -> Scene:
        """Return the present scene; `before` if that is the same, or while the dashboard rests."""
        view, quorum, usage = self._backend.view, quorum_of(self._backend), self.measurer.usage
        verdicts = self.judge.verdicts
        if before is None:
            return Scene(
                await self._work(partial(surveyed, view, now_ms())), quorum, usage, verdicts
            )
        survey, now_s = before.survey, time.monotonic()
        is_old = now_ms() - survey.at_ms >= (CALM_RETELL_MS if survey.is_calm else RETELL_MS)
        if now_s < self._time_at:
            usage, is_old = before.usage, False
        if now_s >= self._news_at and (is_old or view is not survey.view):
            survey = await self._work(partial(surveyed, view, now_ms(), survey))
        is_same = (survey, quorum, usage) == (before.survey, before.quorum, before.usage)
        is_same &= verdicts == before.verdicts
        return before if is_same else Scene(survey, quorum, usage, verdicts)

    async def _draw(self, scene: Scene, subject: Subject, channel: _Channel) -> None:
        def draw() -> tuple[tuple[object, ...], Drawing]:
            sources, known = sources_of(scene, subject), channel.drawing
            is_same = known is not None and sources == channel.sources
            return sources, known if known and is_same else drawn(scene, subject, known)

        try:
            channel.sources, drawing = await self._work(draw)
        except Exception:  # the other pages go on
            log.exception("cannot draw the page %s %s", subject.kind.value, subject.name)
            channel.sources, drawing = (scene,), failure(subject)
        channel.show(drawing)

    async def _work[T](self, work: Callable[[], T]) -> T:
        """Do the work in a thread, and count its processor time."""

        def timed() -> tuple[T, float]:
            began_s = time.thread_time()
            return work(), time.thread_time() - began_s

        result, lasted_s = await asyncio.to_thread(timed)
        self._worked_s += lasted_s
        return result


def quorum_of(backend: Backend) -> Quorum:
    """Return whom this manager follows, and which voters it does not reach."""
    status, endpoint = backend.manager.driver.core.status(), backend.endpoint
    peers = {peer.id: peer for peer in backend.manager.membership.managers}
    voters = [peers[voter] for voter in status.conf.voters if voter in peers]
    leader = status.leader and (peers[status.leader].name if status.leader in peers else "?")
    others = (peer for peer in voters if peer.id != endpoint.id)
    return Quorum(
        me=backend.settings.node.name,
        leader=leader,
        voters=tuple(sorted(peer.name for peer in voters)),
        unreached=tuple(sorted(peer.name for peer in others if not endpoint.link(peer).is_up)),
    )


async def _keep_running(work: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await work()
        except Exception:
            log.exception("a part of the dashboard failed")
            await asyncio.sleep(RETRY_S)


# --- the verdicts of the stacks, from a child's forecasts -----------------------------------------

REST = 10
"""How many times as long as the child has worked the next one waits, but at most `KEPT_S`."""

KEPT_S = 60.0
"""How long verdicts hold while the cluster does not change. The links of managers change anyway."""


class Judge:
    """Asks for new verdicts after each change of nodes, services, tasks or copies."""

    def __init__(self, backend: Backend, is_watched: Callable[[], bool]) -> None:
        self._backend, self._is_watched = backend, is_watched
        self.verdicts: Verdicts = {}

    async def run(self) -> None:
        """Work until cancelled."""
        judged, ended_s, rest_s = View(), 0.0, 0.0
        while True:
            view, began_s = self._backend.view, time.monotonic()
            is_old = began_s > ended_s + KEPT_S
            is_due = is_old or (began_s > ended_s + rest_s and _differ(view, judged))
            if not (self._is_watched() and view.services_by_stack):
                self.verdicts, judged = ({}, View()) if is_old else (self.verdicts, judged)
            elif is_due:
                self.verdicts = await self.ask(view)
                judged, ended_s = view, time.monotonic()
                rest_s = REST * (ended_s - began_s)
            await asyncio.sleep(LOOK_S)

    async def ask(self, view: View) -> Verdicts:
        """Return the verdicts of the view's stacks; none if the child fails."""
        found: dict[str, Verdict | None] = dict.fromkeys(view.services_by_stack)

        async def take(kind: str, value: Any) -> None:
            if kind == "verdict":
                found[value["stack"]] = codec.structure(value, Verdict)

        try:
            await run_child(self._backend, LOCAL_ADMIN, VERDICTS, {}, take)
        except MeshswarmError as error:
            log.info("the stacks have no verdicts: %s", error.message)
            return {}
        return found


def _differ(one: View, other: View) -> bool:
    tables = ("nodes", "services", "tasks", "volume_sets")
    return any(getattr(one, name) is not getattr(other, name) for name in tables)
