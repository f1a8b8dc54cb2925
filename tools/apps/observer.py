"""Watch the apps through one event: visit them, help those that stay down, and check their data."""

import json
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime

from attrs import evolve, field, frozen

from tools.apps import claims
from tools.apps.bench import ADDRESS, Bench, Done, side_by_side
from tools.apps.browser import Browser, RequestFailed
from tools.apps.catalog import App
from tools.apps.ledger import Found, Kind, failures, outage_s
from tools.apps.measures import Measure, Promise, Report, Writes
from tools.apps.visitors import Visitors, holds_within

LEAD_S = 4.0
"""The apps are written to for this long before an event, so that it has something to lose."""

MAIL_S = 90.0
"""A mail may take this long, which allows Sidekiq two retries."""


@frozen(kw_only=True)
class Outcome:
    """What an event's own command has said about one app."""

    exit_code: int | None = None
    notes: tuple[str, ...] = ()
    undone: tuple[float, float] | None = None
    """The period whose writes the event was meant to give up."""
    is_suspect: bool = False
    """Whether a bad version has been left running, so that `rollback` is the first remedy."""

    @classmethod
    def of(cls, done: Done) -> Outcome:
        """Return the exit code of a command, with its errors as notes."""
        errors = re.findall(r"^error: .*", done.stderr, re.MULTILINE)
        return cls(exit_code=done.returncode, notes=tuple(errors))


@frozen(kw_only=True)
class Event:
    """Something that happens to the apps."""

    title: str
    happen: Callable[[], Mapping[App, Outcome]]
    """Returns when the command has ended, or when the cluster has noticed the fault."""
    foresee: Callable[[], Mapping[App, Promise]] = dict
    host: str = ""
    """The host that the event takes away."""
    is_judged: bool = False
    """Whether the run fails unless the apps come through as promised."""
    is_planned: bool = False
    """Whether the run fails if a request fails, or if a write is lost."""
    since: datetime = field(factory=lambda: datetime.now(UTC))
    """Takeovers from this time on belong to the event."""


class Observer:
    """The visitors of all apps, and the measures that they have led to."""

    def __init__(self, bench: Bench, apps: Sequence[App]) -> None:
        self._bench, self._apps = bench, apps
        self.visitors = {
            app: Visitors(app.client(Browser(f"https://{app.domain}", ADDRESS)), bench.mailbox)
            for app in apps
        }
        self.given_up: set[App] = set()
        """The apps that no remedy has brought back. They get no further visits."""
        self._measures: list[tuple[Measure, Mapping[str, float]]] = []
        """Each with the mails that are due for it, and the times since when."""

    @property
    def living(self) -> list[App]:
        """Return the apps that have not been given up."""
        return [app for app in self._apps if app not in self.given_up]

    def watch(self, event: Event, amend: Callable[[App, Measure], Measure] | None = None) -> None:
        """Let the event happen under visits, and add a measure for each app."""
        self._bench.say(event.title)
        apps, first_s = self.living, time.monotonic()
        hit = self._services_on(event.host)
        try:
            for app in apps:
                self.visitors[app].start()
            time.sleep(LEAD_S)
            promises = event.foresee()
            began_s = time.monotonic()
            outcomes = {app: Outcome() for app in apps} | dict(event.happen())
            ended_s = time.monotonic()
            seen = side_by_side(apps, lambda app: self._await_return(event, app, began_s, ended_s))
            reports, memory = self._reports(event, outcomes), self._bench.memory_bytes()
            down = (app for app in apps if seen[app].back_s is None)
            helped = {app: (self._revive(app, outcomes[app]),) for app in down}
        finally:
            for app in apps:
                self.visitors[app].stop()
        found = side_by_side(self.living, self._read_back)
        for app in self._apps:
            measure = Measure(step=event.title, app=app.name, back_s=None)
            if app in apps:
                measure = evolve(
                    seen[app],
                    hit=hit.get(app, ()),
                    promised=promises.get(app),
                    reported=reports[app],
                    notes=(*outcomes[app].notes, *helped.get(app, ())),
                )
                measure = self._judged(app, measure, found.get(app), outcomes[app], began_s)
            measure = evolve(measure, memory_bytes=memory, is_judged=event.is_judged)
            measure = evolve(measure, is_planned=event.is_planned)
            measure = amend(app, measure) if amend else measure
            self._bench.log(repr(measure))
            self._measures.append((measure, self._mails_due(app, first_s)))

    def measures(self) -> list[Measure]:
        """Wait for the mails that may still come, and return all measures."""
        arrived = self._bench.mailbox.names
        due = {name: at_s for _, mails in self._measures for name, at_s in mails.items()}
        while any(time.monotonic() < due[name] + MAIL_S for name in due.keys() - arrived):
            time.sleep(1)
        senders = {app.name for app in self._apps if app.client.sends_mail}
        return [
            evolve(measure, writes=evolve(measure.writes, mails_lost=len(mails.keys() - arrived)))
            if measure.writes and measure.app in senders
            else measure
            for measure, mails in self._measures
        ]

    @contextmanager
    def visiting(self, address: str) -> Iterator[None]:
        """Let further visitors write through this address. Only their confirmed writes count."""
        others = [self.visitors[app].through(address) for app in self.living]
        try:
            for visitors in others:
                visitors.start()
            yield
        finally:
            for visitors in others:
                visitors.stop()
        for visitors in others:
            visitors.finish()

    # --- the outage -------------------------------------------------------------------------------

    def _await_return(self, event: Event, app: App, began_s: float, ended_s: float) -> Measure:
        """Return the app's outage and its failed requests. Its visits end once it works."""
        visitors = self.visitors[app]
        works = holds_within(self._bench.patience_s, lambda: visitors.finish_if_working(ended_s))
        later = (visit for visit in list(visitors.visits) if visit.ended_s >= began_s)
        visits = [evolve(visit, began_s=max(visit.began_s, began_s)) for visit in later]
        for visit in visits:
            if visit.failure:
                times = f"{visit.began_s - began_s:.1f} s to {visit.ended_s - began_s:.1f} s"
                self._bench.log(f"{app.name}: {visit.name} failed with {visit.failure}, {times}")
        back_s = outage_s(visits) if works else None
        waited = sum(visit.name in visitors.client.waited for visit in visits)
        return Measure(
            step=event.title, app=app.name, back_s=back_s, failed=failures(visits), waited=waited
        )

    def _revive(self, app: App, outcome: Outcome) -> str:
        visitors, since_s = self.visitors[app], time.monotonic()
        return self.help(app, lambda: visitors.works(since_s), is_suspect=outcome.is_suspect)

    def help(self, app: App, works: Callable[[], bool], *, is_suspect: bool = False) -> str:
        """Try one remedy after the other until the app works, and return a note on them."""
        self._bench.say(f"{app.name} stays down")
        self._bench.try_("why", app.name)
        tried = []
        for remedy in self._remedies(app, is_suspect):
            tried.append(remedy)
            if holds_within(self._bench.patience_s, works):
                return f"stayed down until {' and '.join(tried)}"
        self.given_up.add(app)
        return f"given up after {' and '.join(tried)}"

    def _remedies(self, app: App, is_suspect: bool) -> Iterator[str]:
        """Apply the next remedy that fits, the mildest first, and yield its description."""
        bench, servers = self._bench, self._bench.site.servers.values()
        if is_suspect:
            bench.try_("rollback", app=app)
            yield "`rollback`"
        if off := [server.name for server in servers if not server.is_on]:
            bench.site.boot(*off)
            yield f"{', '.join(off)} was switched on"
        bench.try_("up", "-d", "--force-recreate", app=app)
        yield "`up -d --force-recreate`"

    # --- the cluster's word -----------------------------------------------------------------------

    def _services_on(self, host: str) -> dict[App, tuple[str, ...]]:
        tasks = self._bench.rows("node", "ps", host, is_logged=False) if host else []
        names = {task["service"] for task in tasks if task["state"] == "running"}
        split = sorted(name.partition("_") for name in names)
        return {app: tuple(x for stack, _, x in split if stack == app.name) for app in self._apps}

    def _reports(self, event: Event, outcomes: Mapping[App, Outcome]) -> dict[App, Report]:
        since = ("--since", event.since.isoformat(), "--filter", "kind=volume")
        events = [*map(json.loads, self._bench.run("events", *since, "-o", "json").splitlines())]
        status = json.loads(self._bench.try_("status", "-o", "json").stdout or "{}")
        self._bench.try_("status")  # for the log
        return {
            app: claims.report(events, status, app.name, outcome.exit_code)
            for app, outcome in outcomes.items()
        }

    # --- the data ---------------------------------------------------------------------------------

    def _read_back(self, app: App) -> Found | None:
        self.visitors[app].finish()
        for _ in range(3):
            try:
                return self.visitors[app].client.read_back()
            except RequestFailed as error:
                self._bench.log(f"{app.name} cannot be read: {error}")
                time.sleep(5)
        return None

    def _judged(
        self, app: App, measure: Measure, found: Found | None, outcome: Outcome, began_s: float
    ) -> Measure:
        if found is None:
            return evolve(measure, notes=(*measure.notes, "its data could not be read"))
        visitors = self.visitors[app]
        names = {visit.name for visit in visitors.visits}
        confirmed = sum(item.name in names for item in visitors.ledger.confirmed)
        verdict = visitors.ledger.judge(found, outcome.undone)
        for fate, items in (("lost", verdict.lost), ("no file", verdict.without_file)):
            for item in sorted(items):
                self._bench.log(f"{app.name}: {fate}: {item.kind} {item.name}")
        moments = [began_s, *verdict.lost_rows.values()]  # a cut itself takes a moment
        writes = Writes(
            confirmed=confirmed,
            lost=len(verdict.lost_rows),
            unsynced=len(verdict.lost) - len(verdict.lost_rows),
            lost_s=max(moments) - min(moments),
            without_file=len(verdict.without_file),
        )
        notes = [f"{len(verdict.given_up)} writes were undone"] if outcome.undone else []
        return evolve(measure, writes=writes, notes=(*measure.notes, *notes))

    def _mails_due(self, app: App, since_s: float) -> dict[str, float]:
        """Return the texts since this time that the app still has, if each must cause a mail."""
        confirmed = self.visitors[app].ledger.confirmed.copy() if app.client.sends_mail else {}
        texts = ((item, at_s) for item, at_s in confirmed.items() if item.kind is Kind.TEXT)
        return {item.name: at_s for item, at_s in texts if at_s >= since_s}
