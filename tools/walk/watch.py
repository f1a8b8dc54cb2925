"""Ask the cluster for its reports, and show them to the judges beside what clients see."""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from tools.sim.checkers.problems import troubles
from tools.walk import promises, verdicts
from tools.walk.app import ask
from tools.walk.project import PORT, Project
from tools.walk.sides import Container, Ours
from tools.walk.verdicts import Verdict
from tools.walk.world import World


def lasting(faults: Callable[[], Iterable[str]], limit_s: float) -> list[str]:
    """Return the faults that have not gone away within the time, nor within four looks.

    On a busy machine one look takes all that time, and a crashing task can end in the middle of it.
    """
    until_s, looks = time.monotonic() + limit_s, 1
    while (found := list(faults())) and (time.monotonic() < until_s or looks < 4):
        time.sleep(0.5)
        looks += 1
    return found


class Watch:
    """Reads the reports during one life."""

    def __init__(self, world: World, ours: Ours) -> None:
        self._world, self._ours = world, ours
        self._advised: list[tuple[str, ...]] = []
        self._steps_advised: Counter[tuple[str, ...]] = Counter()

    def misreported(self, project: Project) -> Iterator[str]:
        """Yield where `ps`, `why`, `status` and `doctor` differ from the containers."""
        name, run = project.name, self._ours.run
        reports = (run("ps", name, "-o", "json"), run("why", name, "-o", "json"))
        running = self._ours.running()
        yield from promises.misreported(project, running, *reports, run("status"), run("doctor"))
        yield from (f"client: {text}" for text in self._unreached(running))

    def untrue(self, project: Project) -> Iterator[str]:
        """Yield the faults of the list of problems, and remember its remedies."""
        verdict, run = self._verdict(), self._ours.run
        self._advised = verdict.remedies
        yield from verdicts.inconsistent(verdict)
        if verdict.is_well:
            reports = (run("why", project.name, "-o", "json"), run("volume", "ls", "-o", "json"))
            running = self._ours.running()
            for text in (*verdicts.unwell(project, running, *reports), *self._unreached(running)):
                yield f"verdict: all is well, but {text}"
            if any(container.role == "db" for container in running):
                stack = verdict.of_stack(project.name)
                yield from verdicts.misjudged(stack, project.name, reports[1])

    def promised_s(self, project: Project) -> int | None:
        """Return when the project would be back after the loss of a host; None if it would not."""
        stack = self._verdict().of_stack(project.name)
        return stack["back_s"] if stack.get("survives") else None

    def stranded(self, before: Iterable[Container], host: str) -> Iterator[str]:
        """Yield the roles that ran before, and now run on no other host than this one."""
        elsewhere = {container.role for container in self._ours.running() if container.host != host}
        for role in sorted({container.role for container in before} - elsewhere):
            yield f"verdict: the stack was to survive the loss of {host}, but {role} is not back"

    def overlooked(self, host: str) -> Iterator[str]:
        """Yield the faults of the list of problems while this host does not work."""
        verdict = self._verdict()
        if verdict.problems is None:
            return  # an election is under way
        yield from verdicts.inconsistent(verdict)
        if not any(trouble["subject"] == host for trouble in troubles(verdict.problems)):
            yield f"verdict: no problem is about {host}: {verdict.text.stdout[:300]}"

    def admits_loss(self, project: Project) -> bool:
        """Return whether `status` says that the project has lost writes."""
        losses = (
            problem
            for problem in self._verdict().problems or ()
            if problem["code"] == "writes_lost"
        )
        return any(loss["subject"].startswith(f"{project.name}_") for loss in losses)

    def due_remedies(self) -> list[tuple[str, ...]]:
        """Return the first remedies to try after this step. Each is tried once in a life.

        A remedy that changes something waits for one more step, so that steps meet its problem too.
        """
        self._steps_advised.update(self._advised)
        turns = ((advice, 1 if verdicts.is_reading(advice) else 2) for advice in self._advised)
        return [words for words, turn in turns if self._steps_advised[words] == turn]

    def _verdict(self) -> Verdict:
        run = self._ours.run
        return Verdict(document=run("status", "-o", "json"), text=run("status"))

    def _unreached(self, running: Iterable[Container]) -> Iterator[str]:
        if {"web", "db"} <= {container.role for container in running}:
            for host in self._world.hosts.names:
                if not ask(self._world.rig.address(host), PORT, "db"):
                    yield f"web and db run, but a request to {host} does not reach both"
