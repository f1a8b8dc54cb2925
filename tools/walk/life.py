"""Take the steps of one life on both sides, and show each to the judges."""

import json
import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import PurePosixPath

from attrs import evolve

from tests.support.forked import Forked
from tools.sim.checkers.problems import Row
from tools.walk import promises, sights
from tools.walk.backups import Backups
from tools.walk.differences import Difference, intended
from tools.walk.moves import move_in, move_out
from tools.walk.oracle import Outcome
from tools.walk.project import BAD, Project
from tools.walk.shell import Shell
from tools.walk.sides import HUNG, NOTHING, Container, Done, Ours, Side
from tools.walk.steps import HOST_FAULTS, MISHAPS, MOVES, Step
from tools.walk.twin import Twin
from tools.walk.verdicts import has_exception, is_reading
from tools.walk.visitor import visiting
from tools.walk.watch import HEAL_S, REPORT_S, Watch, crash, lasting, watched
from tools.walk.world import World

REPEATABLE = ("up", "stop", "start", "down", "scale")

DEPLOYS = {"commit": 2} | dict.fromkeys(
    ("up", "run", "start", "restart", "rollback", "bad-release", "bad-migration", *MOVES), 1
)
"""How often a kind of step may run a one-shot service, where Compose does not show it."""

APP_TEXT = "app"
"""The text with which the app overwrites a page."""


class Life:
    """One project, which both sides run."""

    def __init__(self, world: World, project: Project) -> None:
        self.world = world
        project = evolve(project, name=f"{project.name}{next(world.numbers)}")
        self.folder = world.rig.scratch / project.name
        self.ours = Ours(world.rig, list(world.hosts.engines.values()), self.folder, project)
        self.shell, self.twin = Shell(self.ours), Twin(world, self.ours)
        self._type, self._must, self._faults = self.shell.type, self.shell.must, self.shell.faults
        self.last = NOTHING
        self._watch, self._backups = Watch(world, self.ours), Backups(world, self.shell)
        self._rows = count()
        self._starts: dict[str, str] = {}
        """The role of each start that was seen in the cluster, by its token."""
        self._rewritten: set[str] = set()
        """The pages of which the cluster surely has the app's version."""
        self._layout: tuple[bool, ...] = ()
        """The layout of the project that is deployed; empty if that is not known."""
        self._counted_s = time.time_ns() / 1e9
        """Runs of the one-shot service before this time have been judged."""
        self._has_tried_verdict = False
        self._reported: set[str] = set()
        self._save(project)
        if faults := lasting(self._unready, HEAL_S):
            raise RuntimeError(faults[0])

    @property
    def project(self) -> Project:
        """Return the project as its folder has it now."""
        return self.ours.project

    def end(self) -> None:
        """Remove the project from both sides."""
        self.ours.run("down", "-v", "--yes", "-p", self.project.name)
        for side in (self.twin.side, self.compose_on_node()):
            if side.containers():
                side.run("--profile", "tools", "down", "-v", "--remove-orphans", "-t", "0")

    def take(self, step: Step) -> list[str]:
        """Take a step, and return its faults, each as `KIND: DETAIL`."""
        if step.kind == "edit":
            self._save(self.project.edited(*step.words[1:]))
            return []
        faults, since_s = self._faults, time.time_ns() / 1e9
        faults.clear()
        outcome = self._take_with_ours(step)
        is_conflict = self._is_conflict(step, outcome.done)
        if is_conflict and step.kind == "up":  # under Compose, the later edit counts
            outcome = self._take_with_ours(Step(f"{step.line} --on-conflict=send"))
        elif is_conflict:
            self.twin.is_apart = True
        faults += self.twin.follow(step, outcome)
        faults += self._look_inside(step)
        self._follow_up(step, outcome)
        if outcome.events or outcome.done.returncode == 1:
            faults += self._newly(self._watch.misreported)
        faults += self._newly(self._watch.untrue)
        self._try_verdict()
        faults += self._miscounted(step, since_s)
        self._try_remedies()
        self._counted_s = time.time_ns() / 1e9
        self._write_row()
        return list(dict.fromkeys(faults))

    def _take_with_ours(self, step: Step) -> Outcome:
        """Take the step in the cluster, and judge it by the cluster's own promises."""
        is_planned = step.kind == "up" and {*step.words[2:]} <= {"--wait", "--remove-orphans"}
        plan = self.ours.run("plan", "-o", "json") if is_planned else None
        entries = [*map(self.world.rig.address, self.world.hosts.names)] * self.project.has_route
        with self._following(step), visiting(entries, step) as failed_requests:
            outcome = watched(self.ours, step, self._act)
        self.last = outcome.done
        self._faults += [] if outcome.done.returncode else failed_requests()
        self._starts |= {container.facts["token"]: container.role for container in outcome.after}
        self._faults += promises.unkept(step, self.project, outcome, self.ours.rows)
        if plan is not None:
            self._faults += promises.unforetold(plan, self.project, outcome)
        is_release = step.kind in ("up", "move-in") and not outcome.done.returncode
        is_alike = self._layout == self.project.layout
        if is_release and is_alike and not step.has("-V"):
            self._faults += promises.paused(outcome)
        if is_release and not step.roles:
            self._layout = self.project.layout
        elif step.kind in DEPLOYS and not (is_alike and step.kind in (*REPEATABLE, "restart")):
            self._layout = ()
        return outcome

    # --- acting -----------------------------------------------------------------------------------

    def _save(self, project: Project) -> None:
        self.shell.save(project)
        self.twin.save(project)

    def _words(self, step: Step) -> list[str]:
        return step.words_for(self.project.names)

    def _act(self, step: Step) -> Done:
        if step.kind in MISHAPS:
            return self._disturb(step)
        own: dict[str, Callable[[Step], Done]] = {
            "move-in": lambda _: move_in(self.shell, self.twin, next(self._rows)),
            "move-out": lambda _: move_out(self.shell, self.twin),
            "bad-release": self._release_badly,
            "bad-migration": self._migrate_badly,
            "rehearse": self._rehearse,
            "rollback": self._roll_back,
            "commit": self._commit,
            "backup": self._backups.take,
            "search-logs": self._search_logs,
            "read-as-neighbour": self._read_as_neighbour,
            "overwrite": self._overwrite,
        }
        if step.words[0] in own:
            return own[step.words[0]](step)
        consent = ["--yes"] if step.kind == "down" and intended(Difference.DELETING_DATA) else []
        return self._type("compose", *self._words(step), *consent)

    def compose_on_node(self) -> Side:
        """Return Compose on the engine of the last node."""
        return self.twin.on_node()

    def _migrate_badly(self, _: Step) -> Done:
        """Deploy a one-shot service that fails, and that the web service waits for."""
        good, self.twin.is_apart = self.project, intended(Difference.FAILED_RELEASES)
        self._save(evolve(good, has_migration=True, awaits_migration=True, migration_code=1))
        if not (done := self._type("up", "-d")).returncode:
            self._faults.append("untrue success: the migration fails")
        self._save(good)
        done.stderr = ""  # the hint of a refusal needs the bad file
        return done

    def _release_badly(self, _: Step) -> Done:
        good, self.twin.is_apart = self.project, intended(Difference.FAILED_RELEASES)
        has_run = bool(self.ours.running())
        self._save(evolve(good, version=BAD))
        if not (done := self._type("up", "-d", "--build")).returncode:
            self._faults.append("untrue success: the release ends at once")
        stays = done.returncode == 1 and "to return all services" in done.stderr
        if has_run and stays and "not rolled back" not in done.stderr:
            self._faults.append(f"failure: the bad release stays: {done.stderr[-400:]}")
        self._save(good)
        return done

    def _rehearse(self, step: Step) -> Done:
        """Rehearse the folder, or deploy a bad release after a rehearsal. Nothing may restart."""
        good, before, self.twin.is_apart = self.project, self.ours.running(), True
        if step.has("bad"):
            self._save(evolve(good, version=BAD))
        done = self._type(
            *(("up", "-d") if step.has("bad") else ("plan",)), "--build", "--rehearse"
        )
        self._save(good)
        if done.returncode not in promises.REFUSALS and bool(done.returncode) != step.has("bad"):
            self._faults.append(f"rehearsal: it ended with {done.returncode}: {done.stderr[-400:]}")
        if self.ours.running() != before:
            self._faults.append("rehearsal: it has changed a container or its rows")
        done.stderr = ""  # the hint of a refusal leaves the repository to the user
        return done

    def _roll_back(self, step: Step) -> Done:
        done = self._type(*self._words(step), "--yes")
        self.twin.is_apart |= done.returncode not in promises.REFUSALS
        if step.has("--with-data") and done.returncode not in promises.REFUSALS:
            self.ours.rows = self._rows_on_disk()
        return done

    def _rows_on_disk(self) -> str:
        self._must("start", self.project.names["db"])
        return "".join(
            container.facts["rows"] for container in self.ours.running() if container.role == "db"
        )

    def _commit(self, step: Step) -> Done:
        """Let the cluster follow the folder's repository for one or two commits."""
        good, self.twin.is_apart = self.project, True
        url = self.world.commit(self.folder)
        self.shell.script.append("git add -A; git commit -m Change; git push")
        done = self._type("git", "add", url, "--name=source", f"--path={good.name}=.", "--poll=1d")
        if "was deployed by hand" in done.stderr:  # a first commit removes no service
            done.stderr = ""  # its hint needs the source, which this step removes
        elif done.returncode:
            self._faults.append(f"failure: git add: {done.stderr[-400:]}")
        if step.has("without-mount") and good.has_named_volume and not done.returncode:
            self._save(evolve(good, has_named_volume=False))
            self.world.commit(self.folder)
            self.shell.script.append("git commit -am Change; git push")
            self._type("git", "sync")  # the judge of data says whether the rows have stayed
            self._save(good)
        self._must("git", "rm", "source")
        return done

    def _search_logs(self, step: Step) -> Done:
        """Look for the first line of each task that a role has ever had."""
        tokens = [token for token, role in self._starts.items() if role in step.roles]
        if not tokens:
            return NOTHING
        service = f"{self.project.name}_{self._words(step)[1]}"
        done = self._must("logs", service, "--since=1d", "--grep=began")
        self._faults += promises.unlogged(tokens, done)
        return done

    def _read_as_neighbour(self, step: Step) -> Done:
        """Ask for a role's logs, variables and events with a key that reads only another stack."""
        name, key = self.project.name, f"neighbour{next(self.world.numbers)}"
        added = self._must("client", "add", key, "--stack=other", "-o", "json")
        if added.returncode:
            return added
        self._must("context", "add", json.loads(added.stdout)["context"], f"--name={key}")
        service, context = f"{name}_{self._words(step)[1]}", f"--context={key}"
        answers = (
            self._type(context, "logs", service, "--since=1d"),
            self._type(context, "service", "inspect", service),
            self._must(context, "events", "--since=1d"),
        )
        shown = (line for answer in answers for line in answer.stdout.splitlines() if name in line)
        self._faults += (f"privacy: a key of another stack reads: {line}" for line in shown)
        return self._must("client", "revoke", key)

    def _overwrite(self, step: Step) -> Done:
        """Let the app change a page of the project, in each container that can."""
        path = step.words[1]
        name = PurePosixPath(path).name
        if self.twin.is_apart or name in self.twin.unsent(x.role for x in self.ours.running()):
            return NOTHING  # only one side may have the page
        self.shell.script.append(f"# the app writes `{APP_TEXT}` to {path}, if it can")
        page, sides = f"overwrite?{name},{APP_TEXT}", (self.twin.side, self.ours)
        answers = [side.ask(container, page) for side in sides for container in side.running()]
        if any(answers):
            self.twin.overwritten.add(path)
            self._rewritten.add(path)
        return NOTHING

    def _disturb(self, step: Step, host: str = "") -> Done:
        """Crash a role, or drain or break its host. The app must then recover without help."""
        before, earlier = self.ours.running(), self.ours.sights()
        host = host or next((x.host for x in before if x.role in step.roles), "a")
        stack = self._watch.foretold(self.project) if step.kind in HOST_FAULTS else {}
        if step.kind == "crash":
            self.shell.script.append(f"# kill -9 to the program of {self._words(step)[1]}")
            self._faults += crash(self.ours, step.roles[0])
        elif step.kind == "drain":
            self._drain(host)
        else:
            self.shell.script.append(f"# {step.kind} on the host {host}")
            promised = stack if step.kind == "unplug" else {}
            look = partial(self._look_at_outage, host, before, promised)
            self.world.give_condition(step.kind, host, look)
        self._faults += lasting(lambda: self._unhealed(before), HEAL_S)
        may_lose = has_exception(stack, ["starts_empty"]) and intended(Difference.UNNAMED_VOLUMES)
        self._faults += self.twin.compare_with_earlier(earlier, may_lose_files=may_lose)
        if may_lose:
            self.twin.forgive()
        if may_lose and not self.project.has_named_volume:
            self.ours.rows = "".join(x.facts["rows"] for x in self.ours.running() if x.role == "db")
        return NOTHING

    def _drain(self, host: str) -> None:
        if not self._type("node", "drain", host, "--timeout=30s").returncode:
            left = (container for container in self.ours.running() if container.host == host)
            self._faults += (f"untrue success: {x.role} is still there" for x in left)
        self._must("node", "activate", host)

    def _look_at_outage(self, host: str, before: list[Container], stack: Row) -> None:
        self._faults += lasting(lambda: self._watch.overlooked(host), REPORT_S)
        self._faults += self._watch.belied(stack, before, host)

    def _try_verdict(self) -> None:
        """Unplug a host without which the stack is said not to start, once in a life."""
        if self._watch.doomed_by and not self._has_tried_verdict:
            self._has_tried_verdict = True
            self._disturb(Step("unplug"), self._watch.doomed_by[0])

    def _write_row(self) -> None:
        row = next(self._rows)
        for side in (self.ours,) if self.twin.is_apart else (self.ours, self.twin.side):
            running = side.running()
            for container in (x for x in running if x.role == "db" and self._faults):
                side.rows = container.facts["rows"]  # one loss is one fault
            side.write(running, row)
            side.write_notes(running, row)

    # --- judging ----------------------------------------------------------------------------------

    def _newly(self, judge: Callable[[Project], Iterable[str]]) -> list[str]:
        """Return the lasting faults of the reports. A life waits for each fault only once."""
        found = lasting(lambda: sorted({*judge(self.project)} - self._reported), REPORT_S)
        self._reported.update(found)
        return found

    def _look_inside(self, step: Step) -> list[str]:
        """Compare what the containers see with Compose's, after a step that both sides survive."""
        if self.twin.is_apart:
            return []
        if step.kind in ("backup restore", "backup undo"):
            self.twin.forgive()
            self._rewritten.clear()
        return self.twin.compare_sights()

    def _miscounted(self, step: Step, since_s: float) -> Iterator[str]:
        """Judge how often the one-shot service has run: as under Compose, or once for a deploy."""
        if self.twin.has_followed:
            wanted = len(self.twin.side.exit_codes("migration", since_s))
        else:
            wanted = DEPLOYS.get(step.kind, 0)
        return sights.miscounted(self.ours.exit_codes("migration", self._counted_s), wanted)

    def _is_conflict(self, step: Step, done: Done) -> bool:
        """Return whether a step was refused for a page that both the app and the user have changed.

        If `up` has sent such a page without a word, that is a fault.
        """
        if step.kind not in ("up", "run"):
            return False
        unsent = self.twin.unsent(self.project.needs.keys() - {"admin"})
        edited = {path for path in self.twin.overwritten if PurePosixPath(path).name in unsent}
        if not (step.roles or done.returncode or self.twin.is_apart):
            lost = edited & self._rewritten
            self._faults += (f"files: both have changed {path}, but `up` goes on" for path in lost)
        self._rewritten -= self._rewritten if self.twin.is_apart else edited
        is_named = done.returncode in promises.REFUSALS and any(x in done.stderr for x in edited)
        return is_named and intended(Difference.EDITED_FILES)

    def _follow_up(self, step: Step, outcome: Outcome) -> None:
        """Repeat a step that has worked, or follow the hint of a refusal."""
        code = outcome.done.returncode
        if not code and step.kind == "down":
            left = {container.role for container in self.ours.containers()} & {
                *(step.roles or self.project.names)
            }
            self._faults += (f"untrue success: a host has a container of {x}" for x in left)
        # After `down` of a service that the file lacks, nothing knows its name any more.
        is_forgotten = step.kind == "down" and not {*step.roles} <= {*self.project.needs}
        is_forced = step.has("--force-recreate") or step.has("-V")
        if not (code or is_forgotten or is_forced) and step.kind in REPEATABLE:
            again = watched(self.ours, step, self._act)
            if again.done.returncode or not again.is_unchanged:
                self._faults.append(f"repetition: it is not idle: {again.done.stderr[-400:]}")
            else:
                self.shell.script.pop()
        if code in promises.REFUSALS and (words := promises.hinted(outcome.done)):
            hint = watched(self.ours, Step("hint"), lambda _: self._type(*words))
            if hint.done.returncode in promises.REFUSALS:
                self._faults.append(f"hint: it is refused too: {hint.done.stderr[-400:]}")
            self.twin.is_apart |= bool(hint.events)
            self._counted_s = time.time_ns() / 1e9

    def _try_remedies(self) -> None:
        """Type the first remedy of each problem. The cluster must accept it."""
        for words in self._watch.due_remedies():
            tried = watched(self.ours, Step("remedy"), partial(self._remedy, words))
            if tried.done.returncode in (*promises.REFUSALS, HUNG):
                self._faults.append(f"remedy: {shlex.join(words)}: {tried.done.stderr[-400:]}")
            self.twin.is_apart |= not is_reading(words)

    def _remedy(self, words: tuple[str, ...], _: Step) -> Done:
        return self._type(*words, *(["--yes"] if words[0] == "rollback" else []))

    @contextmanager
    def _following(self, step: Step) -> Iterator[None]:
        """Run `logs -f` during a step that starts tasks. It must print the first line of each."""
        if step.kind not in ("up", "start", "restart", "scale") or not self.ours.running():
            yield
            return
        file = self.world.rig.scratch / "followed.log"
        file.write_text("")

        def missed() -> Iterator[str]:
            for container in self.ours.running():
                if container.facts["token"] not in (text := file.read_text()):
                    yield f"logs: `logs -f` has missed a task of {container.role}: {text[-300:]}"

        follower = Forked(("logs", "-f"), self.ours.environment, file, file, self.folder)
        try:
            yield
            self._faults += lasting(missed, REPORT_S)
        finally:
            follower.kill()
            follower.wait()

    def _unready(self) -> Iterator[str]:
        nodes = json.loads(self.ours.run("node", "ls", "-o", "json").stdout or "[]")
        if [node["state"] for node in nodes] != ["ready"] * len(self.world.hosts.names):
            yield "healing: not all nodes are ready"

    def _unhealed(self, before: Iterable[Container]) -> Iterator[str]:
        had, has = (
            Counter(container.role for container in some) for some in (before, self.ours.running())
        )
        if had != has:
            yield f"healing: {dict(had)} ran before, and {dict(has)} run now"
        else:
            yield from list(self._unready()) or self._watch.misreported(self.project)
