"""Let the official Compose follow a life, in a folder and on an engine of its own, and compare."""

import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from pathlib import PurePosixPath

from tools.walk import sights
from tools.walk.differences import Difference, intended
from tools.walk.oracle import ABSENT, Outcome, disagreements
from tools.walk.project import FOLDERS, PAGES, Project
from tools.walk.sides import NOTHING, Done, Ours, Side
from tools.walk.sights import HostNames, Mismatch, Sights
from tools.walk.steps import ONLY_OURS, RELEASE, Step
from tools.walk.watch import crash, lasting, watched
from tools.walk.world import World

COMPOSE_TRIPS = re.compile(r"network \w{64} not found|has no healthcheck configured")
"""Compose fails on its own stopped containers after `down SERVICE`, or after an edit."""

NOT_FOUND = 5

SETTLE_S = 3.0
"""How long a one-shot service that nobody waits for may take to write its files."""


class Twin:
    """Compose's side of one life, with what the manual allows to differ by now."""

    def __init__(self, world: World, ours: Ours) -> None:
        self.ours = ours
        folder = ours.folder.with_name(f"{ours.folder.name}.twin")
        self.side = Side(world.rig, [world.twin], folder, ours.project)
        self.side.environment["PUBLISHED"] = ""  # replicas on one host cannot share a port
        self.compared = 0
        """How many steps Compose has judged."""
        self.is_apart = False
        """Whether the sides differ for a known reason. Comparisons pause until a `RELEASE`."""
        self.has_followed = False
        """Whether Compose has taken the last step too."""
        self.overwritten: set[str] = set()
        """The pages that the app has ever changed."""
        self._unsent: dict[str, set[str]] = defaultdict(set)
        """For each role, the names of the files that were edited since its last `up`."""
        self._known: set[tuple[object, ...]] = set()
        """The mismatches that were reported or forgiven."""
        self._names = {ours: HostNames(), self.side: HostNames()}
        self._has_scaled = False

    @property
    def project(self) -> Project:
        """Return the project as its folder has it now."""
        return self.ours.project

    def on_node(self) -> Side:
        """Return Compose in our folder, on the engine of the last node."""
        return Side(self.ours.rig, self.ours.engines[-1:], self.ours.folder, self.project)

    def save(self, project: Project) -> None:
        """Make the same edits in Compose's folder."""
        for path in map(PurePosixPath, self.side.save(project)):
            made = [folder for folder in path.parents if str(folder) not in (".", *FOLDERS)]
            for role in project.names:
                self._unsent[role] |= {path.name, *(folder.name for folder in made)}

    # --- steps ------------------------------------------------------------------------------------

    def follow(self, step: Step, ours: Outcome) -> list[str]:
        """Take the step too, unless the manual says that it differs. Return the faults."""
        self.has_followed = False
        self._note(step, ours)
        if self.is_apart and step.line == RELEASE:
            return self._catch_up(ours)
        if self.is_apart or self._is_absent(step, ours) or step.words[0] in ONLY_OURS:
            return []
        theirs = watched(self.side, step, self._act)
        is_broken = COMPOSE_TRIPS.search(theirs.done.stderr)
        if is_broken or self._differs_on_purpose(step, ours, theirs):
            self.is_apart = True
            return []
        found = list(disagreements(step, self.project, ours, theirs))
        if bool(self.ours.volumes()) > bool(self.side.volumes()):
            found.append("data: only Compose has deleted the volumes")
        self.compared += 1
        self.has_followed = True
        self.is_apart = bool(found and (ours.events or theirs.events or step.kind == "build"))
        if step.kind == "down" and step.has("-v") and self.project.has_writable_folder:
            self.is_apart |= intended(Difference.WRITTEN_FILES)
        return found

    def _note(self, step: Step, ours: Outcome) -> None:
        """Note what a step of ours has sent, and the number of replicas that it keeps."""
        if step.kind in ("up", "move-in") and not ours.done.returncode:
            for role in step.roles or self.project.needs.keys() - {"admin"}:
                self._unsent[role].clear()
        self._has_scaled |= step.kind == "scale" or step.has("--scale")
        count = len(ours.of("web"))
        if self._has_scaled and count and intended(Difference.SCALE):
            kept = {} if "web" in self.project.replicas else {"deploy": {"replicas": count}}
            override = {"services": {self.project.names["web"]: kept}}
            (self.side.folder / "compose.override.yml").write_text(json.dumps(override))

    def _is_absent(self, step: Step, ours: Outcome) -> bool:
        is_unknown = ours.done.returncode == NOT_FOUND and step.kind not in ("up", "run", "down")
        if is_unknown and not {*(step.roles or ["db"])} <= {x.role for x in self.side.containers()}:
            return intended(Difference.NOTHING_DEPLOYED)
        return step.kind in ABSENT and intended(Difference.MISSING_COMMANDS)

    def _act(self, step: Step) -> Done:
        if step.kind == "crash":
            by_hand = not self.project.restart and intended(Difference.RESTARTS)
            crash(self.side, step.roles[0], starts_by_hand=by_hand)
            return NOTHING
        side = self.on_node() if step.kind == "config" else self.side  # with the port
        words = step.words_for(self.project.names)
        if intended(Difference.WAITING):  # with `--wait`, Compose fails if a one-shot service ends
            words = [word for word in words if word != "--wait"]
        is_whole = step.kind in ("stop", "start", "restart", "down", "logs")
        if is_whole and intended(Difference.WHOLE_PROJECT):
            orphans = ["--remove-orphans"] if step.kind == "down" and not step.roles else []
            words = ["--profile", "tools", *words, *orphans]
        return side.run(*words)

    def _differs_on_purpose(self, step: Step, ours: Outcome, theirs: Outcome) -> bool:
        if not any(disagreements(step, self.project, ours, theirs)):
            return False
        ran, present = {x.role for x in theirs.before}, {x.role for x in self.side.containers()}
        is_edited = (present ^ self.project.needs.keys()) - {"admin", ""}
        reads_file = step.kind in ("up", "run", "build", "config")
        applying = {
            Difference.WHOLE_PROJECT: is_edited and not reads_file,
            Difference.DEPENDENCIES_OF_RUN: step.kind == "run" and theirs.renewed & ran,
            Difference.CONTAINERS: step.kind == "cp" and not ours.of("web"),
            Difference.SCALE: step.kind == "scale",
        }
        return any(applies and intended(row) for row, applies in applying.items())

    def _catch_up(self, ours: Outcome) -> list[str]:
        if ours.done.returncode:
            return ["failure: a good release does not mend the app"]
        self.side.run("--profile", "tools", "down", "--remove-orphans", "-t", "0")
        watched(self.side, Step(RELEASE), self._act).done.check_returncode()
        self.is_apart = False
        self._names = {side: HostNames() for side in self._names}
        self.forgive(but={PurePosixPath(path).name for path in PAGES.keys() - self.overwritten})
        return []

    # --- what the containers see ------------------------------------------------------------------

    def forgive(self, but: Collection[str] = ()) -> None:
        """Accept that the stored files differ now, except those with these names."""
        found = sights.mismatches(self.ours.sights(), self.side.sights())
        self._known |= {x.identity for x in found if x.aspect == "files" and x.name not in but}

    def compare_sights(self) -> list[str]:
        """Return how our containers see something else than those of Compose."""
        seen: list[Sights] = []

        def look() -> Iterator[Mismatch]:
            seen[:] = self.ours.sights(), self.side.sights()
            return self._unexcused(*seen)

        found = lasting(look, SETTLE_S)
        self._known |= {mismatch.identity for mismatch in found}
        changes = (self._names[side].changes(x) for side, x in zip(self._names, seen, strict=True))
        return [*sights.summarized(found), *sights.misnamed(seen[0], *changes)]

    def compare_with_earlier(self, earlier: Sights, *, may_lose_files: bool) -> list[str]:
        """Return what a mishap has changed for our containers. On one host it changes nothing."""
        names, now = self._names[self.ours], self.ours.sights()
        names.changes(earlier)
        found = list(self._unexcused(now, earlier))
        if may_lose_files:
            found = [mismatch for mismatch in found if mismatch.aspect != "files"]
        kept = dict.fromkeys(earlier, False)
        return [*sights.summarized(found), *sights.misnamed(now, names.changes(now), kept)]

    def _unexcused(self, ours: Sights, wanted: Sights) -> Iterator[Mismatch]:
        for mismatch in sights.mismatches(ours, wanted):
            is_excused = sights.is_excused(
                mismatch, self.project, self._unsent[mismatch.replica[0]]
            )
            if not is_excused and mismatch.identity not in self._known:
                yield mismatch

    def unsent(self, roles: Iterable[str]) -> set[str]:
        """Return the names of the edited files that one of these roles has not been sent."""
        return {name for role in roles for name in self._unsent[role]}
