"""The life of the apps on a cluster. Each step does what the guide tells a user to do."""

import itertools
import secrets
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial

from attrs import evolve, frozen

from tools.apps import claims
from tools.apps.bench import Bench, side_by_side
from tools.apps.blows import BLOWS, busiest
from tools.apps.catalog import ADDED_FILE, VENDOR_FILE, App, lines_added
from tools.apps.ledger import Item
from tools.apps.measures import Measure, Promise
from tools.apps.observer import Event, Observer, Outcome
from tools.apps.visitors import holds_within
from tools.rig import s3
from tools.rig.debian import CannotRun
from tools.rig.servers.kept import RELEASES
from tools.rig.servers.server import LAPTOP

CUTS = {f"cut-{host}": host for host in RELEASES}
STEPS = ("deploy", *CUTS, *BLOWS, "release", "restart", "bad-release", "drain", "backup", "restore")
"""All steps in their order. Each needs `deploy`, and `restore` needs `backup`."""

BUILT = "    image: wordpress-built\n    build: {context: ., network: none}\n"
"""The lines that make WordPress's override file build an image."""

PLUGIN = """FROM wordpress:6
RUN php -d memory_limit=-1 -r '$held = str_repeat("x", 150 << 20); sleep(3);' \\
 && cp -a /usr/src/wordpress /usr/src/site && tar -C /usr/src -czf /usr/src/site.tgz site
"""
"""A build that holds 150 MiB, as Composer does, and writes thousands of files."""

GREEDY = """FROM wordpress:6
RUN php -d memory_limit=-1 -r 'while (1) {$held[] = str_repeat("x", 4 << 20); usleep(20000);}'
"""


@frozen(kw_only=True)
class _Backup:
    name: str
    began_s: float
    ended_s: float


class Life:
    """The steps. What they start on the laptop ends with `cleanup`."""

    def __init__(self, bench: Bench, apps: Sequence[App], cleanup: ExitStack) -> None:
        self._bench, self._apps, self._cleanup = bench, apps, cleanup
        self._observer = Observer(bench, apps)
        self._versions = {app: app.version for app in apps}
        """The last good version that each app has run."""
        self._backup: _Backup | None = None

    def live(self, chosen: Collection[str], runs: int) -> list[Measure]:
        """Take these steps, and the steps that they need. The cuts are made `runs` times."""
        steps: dict[str, Callable[[], None]] = {
            "deploy": self._deploy,
            "cuts": lambda: self._cut_each([CUTS[x] for x in CUTS if x in chosen], runs),
            **{name: partial(self._strike, name) for name in BLOWS},
            "release": lambda: self._release("release", lambda app: app.next_version),
            "restart": self._restart,
            "bad-release": lambda: self._release("bad release", lambda app: app.bad_version),
            "drain": self._drain_each,
            "backup": self._back_up,
            "restore": self._restore,
        }
        needed = {"deploy", "cuts", *chosen, *(["backup"] if "restore" in chosen else [])}
        for name, step in steps.items():
            if name in needed:
                step()
        return self._observer.measures()

    def live_small(self) -> list[Measure]:
        """Deploy WordPress, and build it on the node that the cluster chooses and beside its data.

        Raises `CannotRun` if a host loses its data to a standby, or if a build ends otherwise.
        """
        self._deploy()
        [app], bench = self._apps, self._bench
        folder = bench.site.home / app.name
        (folder / ADDED_FILE).write_text(app.text_of(ADDED_FILE) + BUILT)
        [primary] = {row["node"] for row in bench.rows("volume", "ls")}

        def build(dockerfile: str, node: str) -> dict[App, Outcome]:
            (folder / "Dockerfile").write_text(dockerfile)
            done = bench.try_("up", "-d", "--build-on", node, app=app)
            if node != primary and f"wordpress-built on {primary}" in done.stderr:
                raise CannotRun(f"{primary} has built, although it has the data")
            if dockerfile == PLUGIN:
                return {app: Outcome.of(done)}
            if done.returncode != 1 or "a step ran out of memory" not in done.stderr:
                raise CannotRun(f"the build did not end at its limit:\n{done.stderr}")
            return {app: Outcome(notes=Outcome.of(done).notes)}

        for title, dockerfile, node in (
            ("build", PLUGIN, "auto"),
            ("greedy build", GREEDY, primary),
        ):
            happen = partial(build, dockerfile, node)
            self._observer.watch(Event(title=title, happen=happen, is_planned=True))
        measures = self._observer.measures()
        has_moved = {row["node"] for row in bench.rows("volume", "ls")} != {primary}
        if has_moved or any(
            measure.reported and measure.reported.loss_s is not None for measure in measures
        ):
            raise CannotRun(f"a standby has taken over from {primary}")
        return measures

    # --- deploys ----------------------------------------------------------------------------------

    def _deploy(self) -> None:
        bench, observer = self._bench, self._observer
        bench.create_cluster()
        bench.say("start the apps")
        began_s = time.monotonic()

        def start(app: App) -> tuple[Outcome, float | None]:
            self._write_project(app, app.version)
            outcome = Outcome.of(bench.up(app))
            answers = holds_within(3 * bench.patience_s, observer.visitors[app].client.answers)
            return outcome, time.monotonic() - began_s if answers else None

        starts = side_by_side(self._apps, start)
        down = (app for app in self._apps if starts[app][1] is None)
        helped = {app: (observer.help(app, observer.visitors[app].client.answers),) for app in down}
        side_by_side(observer.living, lambda app: bench.install(observer.visitors[app].client))

        def settle() -> dict[App, Outcome]:
            notes = self._await_standbys()
            outcomes = {app: starts[app][0] for app in observer.living}
            return {
                app: evolve(outcome, notes=(*outcome.notes, *notes))
                for app, outcome in outcomes.items()
            }

        def amend(app: App, measure: Measure) -> Measure:
            return evolve(
                measure,
                back_s=None if measure.back_s is None else starts[app][1],
                lines_added=lines_added(app.text_of(VENDOR_FILE), app.text_of(ADDED_FILE)),
                notes=(*helped.get(app, ()), *measure.notes),
            )

        observer.watch(Event(title="deploy", happen=settle), amend)

    def _write_project(self, app: App, version: str) -> None:
        folder = self._bench.site.home / app.name
        self._bench.write_project(app, folder, version)
        (folder / ADDED_FILE).write_text(app.text_of(ADDED_FILE))

    def _release(self, title: str, version_of: Callable[[App], str]) -> None:
        bench, apps = self._bench, self._observer.living
        for app in apps:
            self._write_project(app, version_of(app))

        def foresee(app: App) -> Promise:
            folder = str(bench.site.home / app.name)
            return claims.promise(bench.rows("simulate", "--deploy", folder), app.name)

        def release(app: App) -> Outcome:
            outcome = Outcome.of(bench.up(app))
            is_live, is_bad = self._runs(app, version_of(app)), version_of(app) == app.bad_version
            if is_live and not is_bad:
                self._versions[app] = version_of(app)
            self._write_project(app, self._versions[app])
            if is_live == is_bad:
                note = "the bad version stayed" if is_bad else "the good version did not stay"
                return evolve(outcome, notes=(note, *outcome.notes), is_suspect=is_bad)
            return outcome

        def amend(app: App, measure: Measure) -> Measure:
            return evolve(measure, must_not_pause=measure.is_planned and app.never_pauses)

        pulled = [app for app in apps if not app.is_built]  # `simulate` builds nothing
        event = Event(
            title=title,
            foresee=lambda: side_by_side(pulled, foresee),
            happen=lambda: side_by_side(apps, release),
            is_planned=all(version_of(app) != app.bad_version for app in apps),
        )
        self._observer.watch(event, amend)

    def _runs(self, app: App, version: str) -> bool:
        if app.is_built:
            return self._observer.visitors[app].client.answers(f"/releases/{version}")
        rows = self._bench.rows("service", "ls", is_logged=False)
        return any(row["image"] == version for row in rows)

    def _restart(self) -> None:
        """Restart all services of each app, also its database."""

        def restart(app: App) -> Outcome:
            return Outcome.of(self._bench.try_("restart", app=app))

        happen = partial(side_by_side, self._observer.living, restart)
        self._observer.watch(Event(title="restart", happen=happen, is_planned=True))

    # --- hosts ------------------------------------------------------------------------------------

    def _cut_each(self, hosts: Sequence[str], runs: int) -> None:
        for run, host in itertools.product(range(1, runs + 1), hosts):
            self._cut(host, f" ({run})" if runs > 1 else "")

    def _cut(self, host: str, suffix: str) -> None:
        """Measure the cut while the host is off, and then its return, which may correct a loss."""
        bench, since = self._bench, datetime.now(UTC)

        def await_state(state: str) -> tuple[str, ...]:
            def has_state(nodes: Sequence[claims.Row]) -> bool:
                return any((node["name"], node["state"]) == (host, state) for node in nodes)

            is_in_time = bench.await_rows(("node", "ls"), has_state)
            return () if is_in_time else (f"`node ls` did not call {host} {state}",)

        def cut() -> dict[App, Outcome]:
            bench.site[host].cut_power()
            return self._for_all(Outcome(notes=await_state("down")))

        def switch_on() -> dict[App, Outcome]:
            bench.site.boot(host)
            return self._for_all(Outcome(notes=(*await_state("ready"), *self._await_standbys())))

        def foresee() -> dict[App, Promise]:
            status = bench.rows("status")
            return {app: claims.verdict(status, app.name) for app in self._apps}

        judged = partial(Event, is_judged=True, since=since)
        watch = self._observer.watch
        watch(judged(title=f"cut {host}{suffix}", host=host, foresee=foresee, happen=cut))
        watch(judged(title=f"{host} returns{suffix}", happen=switch_on))

    def _strike(self, name: str) -> None:
        """Let one of the `BLOWS` strike. The apps must return with their data, at any pace."""
        bench, host = self._bench, busiest(self._bench)

        def happen() -> dict[App, Outcome]:
            BLOWS[name](bench, self._observer, host)
            return self._for_all(Outcome(notes=self._await_standbys()))

        self._observer.watch(Event(title=name, host=host, happen=happen, is_judged=True))

    def _drain_each(self) -> None:
        """Drain hosts until each app has moved. The holder of the floating address goes first."""
        unmoved = {app.name for app in self._observer.living}
        hosts = self._bench.rows("entry", "ls")["floating"][0]["holders"]
        while unmoved:
            rows = self._bench.rows("volume", "ls")
            places = {(row["node"], row["name"].split("_")[0]) for row in rows}
            apps_on = Counter(node for node, name in places if name in unmoved)
            host = hosts.pop() if hosts else max(RELEASES, key=lambda name: apps_on[name])
            self._drain(host)
            unmoved -= {name for node, name in places if node == host}
            unmoved &= {name for _, name in places}

    def _drain(self, host: str) -> None:
        bench = self._bench

        def drain() -> dict[App, Outcome]:
            return self._for_all(Outcome.of(bench.try_("node", "drain", host)))

        foresee = partial(self._simulate, "--drain", host)
        event = Event(title=f"drain {host}", host=host, foresee=foresee, happen=drain)
        self._observer.watch(evolve(event, is_planned=True))
        bench.run("node", "activate", host)
        self._await_standbys()

    def _simulate(self, *event: str) -> dict[App, Promise]:
        forecast = self._bench.rows("simulate", *event)
        return {app: claims.promise(forecast, app.name) for app in self._apps}

    def _await_standbys(self) -> tuple[str, ...]:
        """Wait as the guide does before it pulls the plug. Return a note if that is in vain."""

        def all_survive(status: claims.Row) -> bool:
            promises = (claims.verdict(status, app.name) for app in self._observer.living)
            return all(promise.outage_s is not None for promise in promises)

        is_in_time = self._bench.await_rows(("status",), all_survive)
        return () if is_in_time else ("an app was not protected in time",)

    def _for_all(self, outcome: Outcome) -> dict[App, Outcome]:
        return dict.fromkeys(self._observer.living, outcome)

    # --- backups ----------------------------------------------------------------------------------

    def _back_up(self) -> None:
        bench = self._bench
        storage = self._cleanup.enter_context(s3.server(bench.site.rig.address(LAPTOP)))
        bench.site.variables |= storage.login
        (bench.site.home / "passphrase.txt").write_text(secrets.token_hex(16))

        def back_up() -> dict[App, Outcome]:
            place = (storage.repository("apps"), "--passphrase-file", "passphrase.txt")
            bench.run("backup", "enable", *place)
            began_s = time.monotonic()
            outcome = Outcome.of(bench.try_("backup", "run"))
            ended_s = time.monotonic()
            if last := bench.rows("backup", "status")["last_backup"]:
                self._backup = _Backup(name=last["name"], began_s=began_s, ended_s=ended_s)
            return self._for_all(outcome)

        self._observer.watch(Event(title="back up", happen=back_up))

    def _restore(self) -> None:
        """Restore each stack. It must keep all from before the backup, and nothing from after."""
        backup, observer = self._backup, self._observer
        later = {app: self._written_since(app, backup.ended_s) for app in self._apps if backup}

        def restore(app: App) -> Outcome:
            if backup is None:
                return Outcome(notes=("there is no backup",))
            done = self._bench.try_("backup", "restore", app.name, "--at", backup.name, "--yes")
            return evolve(Outcome.of(done), undone=(backup.began_s, time.monotonic()))

        def amend(app: App, measure: Measure) -> Measure:
            kept = later.get(app, set()) & self._written_since(app, 0)
            note = f"{len(kept)} writes from after the backup are still there"
            return evolve(measure, notes=(*measure.notes, note)) if kept else measure

        event = Event(title="restore", happen=lambda: side_by_side(observer.living, restore))
        observer.watch(event, amend)

    def _written_since(self, app: App, since_s: float) -> set[Item]:
        confirmed = self._observer.visitors[app].ledger.confirmed
        return {item for item, at_s in confirmed.items() if at_s > since_s}
