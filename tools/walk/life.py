"""Take the steps of one life on both sides, and show each to the judges."""

import json
import re
import shlex
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial

from attrs import evolve

from tests.support.forked import Forked
from tools.walk import promises
from tools.walk.app import READ_ROWS
from tools.walk.oracle import ABSENT, Outcome, disagreements, intended
from tools.walk.project import BAD, Project
from tools.walk.sides import HUNG, Container, Done, Ours, Side
from tools.walk.steps import RELEASE, Step
from tools.walk.verdicts import is_reading
from tools.walk.visitor import visiting
from tools.walk.watch import Watch, lasting
from tools.walk.world import HOST_FAULTS, World

REPORT_S, HEAL_S = 15.0, 120.0
"""How long reports may lag behind the hosts, and how long the app may take to return."""

LOSS_S = 15.0
"""A standby may lack the rows of this many seconds before its owner fails."""

ONLY_OURS = (
    *("move-in", "bad-release", "rehearse", "rollback", "commit", "drain", "backup"),
    *("search-logs", "read-as-neighbour", *HOST_FAULTS),
)
REPEATABLE = ("up", "stop", "start", "down", "scale")
COMPOSE_TRIPS = re.compile(r"network \w{64} not found|has no healthcheck configured")
"""Compose fails on its own stopped containers after `down SERVICE`, or after an edit."""

NOT_FOUND = 5

NOTHING: Done = subprocess.CompletedProcess((), 0, "", "")


class Life:
    """One project in one folder, which both sides run."""

    def __init__(self, world: World, project: Project) -> None:
        self.world = world
        self.project = project = evolve(project, name=f"{project.name}{next(world.numbers)}")
        self.folder = world.rig.scratch / project.name
        self.ours = Ours(world.rig, list(world.hosts.engines.values()), self.folder, project)
        self.theirs = Side(world.rig, [world.twin], self.folder, project)
        self.theirs.environment["PUBLISHED"] = ""  # replicas on one host cannot share a port
        self.script = ["mkdir -p src"]
        """The life so far, as lines of shell."""
        self.last = NOTHING
        self.compared = 0
        """How many steps Compose has judged."""
        self._is_apart = False
        """Whether the sides differ for a known reason. Comparisons pause until a `RELEASE`."""
        self._watch = Watch(world, self.ours)
        self._faults: list[str] = []
        self._written_s: list[float] = []
        """When each row was offered to the database. A row is its index here."""
        self._saved: str | None = None
        """The rows in the last backup."""
        self._saved_as = ""
        self._tokens: dict[Side, dict[str, str]] = {self.ours: {}, self.theirs: {}}
        self._starts: dict[str, str] = {}
        """The role of each start that was seen in the cluster, by its token."""
        self._save(project)
        if faults := lasting(self._unready, HEAL_S):
            raise RuntimeError(faults[0])

    def end(self) -> None:
        """Remove the project from both sides."""
        self.ours.run("down", "-v", "--yes", "-p", self.project.name)
        for side in (self.theirs, self.compose_on_node()):
            if side.containers():
                side.run("--profile", "tools", "down", "-v", "--remove-orphans", "-t", "0")

    def take(self, step: Step) -> list[str]:
        """Take a step, and return its faults, each as `KIND: DETAIL`."""
        faults: list[str] = []
        self._faults = faults
        if step.kind == "edit":
            value = getattr(self.project, key := step.words[1])
            changed = {key: not value if isinstance(value, bool) else str(int(value) + 1)}
            self._save(evolve(self.project, **changed))  # type: ignore[arg-type]
            return faults
        is_planned = step.kind == "up" and {*step.words[2:]} <= {"--wait", "--remove-orphans"}
        plan = self.ours.run("plan", "-o", "json") if is_planned else None
        entries = [*map(self.world.rig.address, self.world.hosts.names)] * self.project.has_route
        with self._following(step), visiting(entries, step) as failed_requests:
            outcome = self._watched(self.ours, step, self._act)
        faults += [] if outcome.done.returncode else failed_requests()
        self.last = outcome.done
        self._starts |= {container.facts["token"]: container.role for container in outcome.after}
        faults += promises.unkept(step, self.project, outcome, self.ours.rows)
        if plan is not None:
            faults += promises.unforetold(plan, self.project, outcome)
        self._compare(step, outcome)
        self._follow_up(step, outcome)
        if outcome.events or outcome.done.returncode == 1:
            faults += lasting(lambda: self._watch.misreported(self.project), REPORT_S)
        faults += lasting(lambda: self._watch.untrue(self.project), REPORT_S)
        self._try_remedies()
        self._write_row()
        return faults

    # --- acting -----------------------------------------------------------------------------------

    def _save(self, project: Project) -> None:
        self.project = project
        for name, text in project.files().items():
            file = self.folder / name
            if not file.exists() or file.read_text() != text:
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text(text)
                self.script.append(f"echo {shlex.quote(text)} > {name}")

    def _words(self, step: Step) -> list[str]:
        return [word.format_map(self.project.names) for word in step.words]

    def _type(self, *words: str) -> Done:
        self.script.append(shlex.join(("meshswarm", *words)))
        return self.ours.run(*words)

    def _must(self, *words: str) -> Done:
        if (done := self._type(*words)).returncode:
            self._faults.append(f"failure: {shlex.join(words)}: {done.stderr[-400:]}")
        return done

    def _watched(self, side: Side, step: Step, act: Callable[[Step], Done]) -> Outcome:
        before, since_s = side.running(), time.time_ns() / 1e9
        done = act(step)
        present, tokens = side.containers(), self._tokens[side]
        after = [container for container in present if container.facts]
        tokens |= {container.role: container.facts["token"] for container in (*before, *after)}
        if step.kind == "down" and not done.returncode and step.roles in ([], ["db"]):
            is_gone = f"{self.project.name}_data" not in side.volumes()
            if is_gone and (step.has("-v") or not self.project.has_named_volume):
                side.rows = ""
        events = side.events(since_s)
        return Outcome(done=done, before=before, after=after, events=events, tokens=dict(tokens))

    def _act(self, step: Step) -> Done:
        if step.kind in (*HOST_FAULTS, "drain"):
            return self._disturb(step)
        own = {
            "move-in": self._move_in,
            "bad-release": self._release_badly,
            "rehearse": self._rehearse,
            "rollback": self._roll_back,
            "commit": self._commit,
            "backup": self._back_up,
            "search-logs": self._search_logs,
            "read-as-neighbour": self._read_as_neighbour,
        }
        if step.words[0] in own:
            return own[step.words[0]](step)
        consent = ["--yes"] if step.kind == "down" and intended("Deleting data") else []
        return self._type("compose", *self._words(step), *consent)

    def compose_on_node(self) -> Side:
        """Return Compose on the engine of the last node."""
        return Side(self.world.rig, self.ours.engines[-1:], self.folder, self.project)

    def _move_in(self, _: Step) -> Done:
        old = self.compose_on_node()
        self.script.append("docker compose up -d  # on the host c")
        for side in (old, self.theirs):
            side.run("up", "-d").check_returncode()
        old.write(old.running(), 0)
        self._written_s.append(time.monotonic())
        self.ours.rows = old.rows
        done = self._must("up", "-d", "--yes")
        if old.running():
            self._faults.append("untrue success: the containers of Compose still run")
        return done

    def _release_badly(self, _: Step) -> Done:
        good, self._is_apart = self.project, True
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
        good, before, self._is_apart = self.project, self.ours.running(), True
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
        self._is_apart |= done.returncode not in promises.REFUSALS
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
        good, self._is_apart = self.project, True
        url = self.world.commit(self.folder)
        self.script.append("git add -A; git commit -m Change; git push")
        done = self._type("git", "add", url, "--name=source", f"--path={good.name}=.", "--poll=1d")
        if "was deployed by hand" in done.stderr:  # a first commit removes no service
            done.stderr = ""  # its hint needs the source, which this step removes
        elif done.returncode:
            self._faults.append(f"failure: git add: {done.stderr[-400:]}")
        if step.has("without-mount") and good.has_named_volume and not done.returncode:
            self._save(evolve(good, has_named_volume=False))
            self.world.commit(self.folder)
            self.script.append("git commit -am Change; git push")
            self._type("git", "sync")  # the judge of data says whether the rows have stayed
            self._save(good)
        self._must("git", "rm", "source")
        return done

    def _back_up(self, step: Step) -> Done:
        if not self.project.has_named_volume:
            return NOTHING
        if step.kind == "backup run" or (self._saved is None and step.kind != "backup ls"):
            if not self.world.has_backups:
                folder = str(self.world.rig.scratch / "backups")
                # Each restore of PostgreSQL begins a backup, which must not push ours out.
                keep = ["--keep=all"] if self.project.runs_postgres else []
                self._must("backup", "enable", folder, "--schedule=off", "--drill=off", *keep)
                self.world.has_backups = True
            if not any(container.role == "db" for container in self.ours.running()):
                return NOTHING
            self._saved = self.ours.rows
            done = self._must("backup", "run", "--accept-sizes")
            self._saved_as = max(re.findall(r"\d{8}T\d{6}Z", done.stdout), default="")
            return done
        if step.kind == "backup ls":
            return (self._type if self._saved is None else self._must)(*self._words(step))
        if self._saved and any(container.role == "db" for container in self.ours.running()):
            return self._use_backup(step, self._saved)
        return NOTHING

    def _use_backup(self, step: Step, saved: str) -> Done:
        """Open, export or restore the last backup. `undo` then brings the replaced data back."""
        db, rows = self.project.names["db"], saved
        if self.project.runs_postgres:  # the cluster also makes backups by itself
            return self._use_archive(step, saved)
        if step.kind == "backup open":
            done = self._must(*self._words(step), "--", "sh", "-c", "cat /data/rows; rm /data/rows")
            rows = done.stdout
        elif step.has("--to"):
            (file := self.folder / "rows.tar").unlink(missing_ok=True)
            done = self._must("backup", "restore", "data", "--to", file.name)
            rows = subprocess.getoutput(shlex.join(("tar", "-xOf", str(file), "./rows")))
        else:
            done = self._must("backup", "restore", db, *step.words[3:], "--yes")
            if step.kind == "backup undo":
                replaced = re.findall("replaced-[a-z0-9]+", done.stderr)
                done = self._must("backup", "restore", db, *replaced, "--yes")
            elif not done.returncode:
                self.ours.rows = saved
        if rows != saved:
            self._faults.append(f"data: the copy has the rows [{rows}], and not [{saved}]")
        return done

    def _use_archive(self, step: Step, saved: str) -> Done:
        """Restore or open PostgreSQL as it was in the last backup that a step has made."""
        chosen = (self.project.names["db"], "--at", self._saved_as)
        if step.kind == "backup restore" and not step.words[3:]:
            self.ours.rows = saved
            return self._must("backup", "restore", *chosen, "--yes")
        done = self._must("backup", "open", *chosen, "--", "sh", "-c", READ_ROWS)
        if (rows := done.stdout.strip()) != saved:
            self._faults.append(f"data: the copy has the rows [{rows}], and not [{saved}]")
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

    def _disturb(self, step: Step) -> Done:
        """Drain or break the host of a role. Its services must then recover without help."""
        before, since_s = self.ours.running(), time.monotonic()
        host = next((container.host for container in before if container.role in step.roles), "a")
        if step.kind == "drain":
            if not self._type("node", "drain", host, "--timeout=30s").returncode:
                left = (container for container in self.ours.running() if container.host == host)
                self._faults += (
                    f"untrue success: {container.role} is still there" for container in left
                )
            self._must("node", "activate", host)
        else:
            self.script.append(f"# {step.kind} on the host {host}")
            back_s = self._watch.promised_s(self.project) if step.kind == "unplug" else None
            self.world.give_condition(
                step.kind, host, lambda: self._look_at_outage(host, before, back_s)
            )
        self._faults += lasting(lambda: self._unhealed(before), HEAL_S)
        for container in (container for container in self.ours.running() if container.role == "db"):
            kept = container.facts["rows"]
            if step.kind != "drain" and self._may_lose(kept, since_s):
                self.ours.rows = kept
        return NOTHING

    def _look_at_outage(self, host: str, before: list[Container], back_s: int | None) -> None:
        self._faults += lasting(lambda: self._watch.overlooked(host), REPORT_S)
        if back_s is not None:  # the outage has lasted `UNHEALTHY_S` already, which is the slack
            self._faults += lasting(lambda: self._watch.stranded(before, host), back_s)

    def _may_lose(self, kept: str, since_s: float) -> bool:
        """Return whether it is acceptable that only the rows in `kept` survived a host failure."""
        if not self.project.has_named_volume:
            return intended("Unnamed volumes")
        if kept == self.ours.rows or not self.ours.rows.startswith(kept):
            return False
        first = int(self.ours.rows.removeprefix(kept).partition(",")[0])
        is_told = self._watch.admits_loss(self.project)
        is_recent = self._written_s[first] > since_s - LOSS_S
        return is_told and is_recent and not self.project.runs_postgres

    def _write_row(self) -> None:
        for side in (self.ours,) if self._is_apart else (self.ours, self.theirs):
            running = side.running()
            for container in (
                container for container in running if container.role == "db" and self._faults
            ):
                side.rows = container.facts["rows"]  # one loss is one fault
            side.write(running, len(self._written_s))
        self._written_s.append(time.monotonic())

    # --- judging ----------------------------------------------------------------------------------

    def _compare(self, step: Step, ours: Outcome) -> None:
        """Take the step with Compose too, if the manual does not say that it differs."""
        if self._is_apart and step.line == RELEASE:
            self._catch_up(ours)
            return
        is_absent = step.kind in ABSENT and intended("Missing commands")
        is_unknown = ours.done.returncode == NOT_FOUND and step.kind not in ("up", "run", "down")
        if is_unknown and not {*(step.roles or ["db"])} <= {
            x.role for x in self.theirs.containers()
        }:
            is_absent = intended("Nothing deployed")
        if self._is_apart or is_absent or step.words[0] in ONLY_OURS:
            return
        theirs = self._watched(self.theirs, step, self._act_as_compose)
        is_broken = COMPOSE_TRIPS.search(theirs.done.stderr)
        if is_broken or self._differs_on_purpose(step, ours, theirs):
            self._is_apart = True
            return
        found = list(disagreements(step, self.project, ours, theirs))
        if bool(self.ours.volumes()) > bool(self.theirs.volumes()):
            found.append("data: only Compose has deleted the volumes")
        self.compared += 1
        self._faults += found
        self._is_apart = bool(found and (ours.events or theirs.events or step.kind == "build"))

    def _act_as_compose(self, step: Step) -> Done:
        side = self.compose_on_node() if step.kind == "config" else self.theirs  # with the port
        words = [word for word in self._words(step) if word != "--wait"]
        if step.kind in ("stop", "start", "restart", "down", "logs") and intended("Whole project"):
            words = ["--profile", "tools", *words]
        return side.run(
            *words, *(["--remove-orphans"] if step.kind == "down" and not step.roles else [])
        )

    def _differs_on_purpose(self, step: Step, ours: Outcome, theirs: Outcome) -> bool:
        ran, present = {x.role for x in theirs.before}, {x.role for x in self.theirs.containers()}
        is_edited = (present ^ self.project.needs.keys()) - {"admin", ""}
        topics = {
            "Whole project": is_edited and step.kind not in ("up", "run", "build", "config"),
            "Dependencies of `run`": step.kind == "run" and theirs.renewed & ran,
            "Containers": step.kind == "cp" and not ours.of("web"),
            "Scale": step.kind == "scale",
        }
        differs = any(disagreements(step, self.project, ours, theirs))
        return differs and any(applies and intended(topic) for topic, applies in topics.items())

    def _catch_up(self, ours: Outcome) -> None:
        if ours.done.returncode:
            self._faults.append("failure: a good release does not mend the app")
            return
        self.theirs.run("--profile", "tools", "down", "--remove-orphans", "-t", "0")
        self._watched(self.theirs, Step(RELEASE), self._act_as_compose).done.check_returncode()
        self._is_apart = False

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
        if not (code or is_forgotten or step.has("--force-recreate")) and step.kind in REPEATABLE:
            again = self._watched(self.ours, step, self._act)
            if again.done.returncode or not again.is_unchanged:
                self._faults.append(f"repetition: it is not idle: {again.done.stderr[-400:]}")
            else:
                self.script.pop()
        if code in promises.REFUSALS and (words := promises.hinted(outcome.done)):
            hint = self._watched(self.ours, Step("hint"), lambda _: self._type(*words))
            if hint.done.returncode in promises.REFUSALS:
                self._faults.append(f"hint: it is refused too: {hint.done.stderr[-400:]}")
            self._is_apart |= bool(hint.events)

    def _try_remedies(self) -> None:
        """Type the first remedy of each problem. The cluster must accept it."""
        for words in self._watch.due_remedies():
            tried = self._watched(self.ours, Step("remedy"), partial(self._remedy, words))
            if tried.done.returncode in (*promises.REFUSALS, HUNG):
                self._faults.append(f"remedy: {shlex.join(words)}: {tried.done.stderr[-400:]}")
            self._is_apart |= not is_reading(words)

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
