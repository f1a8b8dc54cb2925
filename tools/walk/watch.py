"""Ask the cluster for its reports, and show them to the judges beside what clients see."""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator

from tools.sim.checkers.problems import Row, troubles
from tools.walk import promises, verdicts
from tools.walk.app import ask
from tools.walk.oracle import Outcome
from tools.walk.project import PORT, Project
from tools.walk.sides import Container, Done, Ours, Side
from tools.walk.steps import Step
from tools.walk.verdicts import Verdict
from tools.walk.world import World

REPORT_S, HEAL_S = 15.0, 120.0
"""How long reports may lag behind the hosts, and how long the app may take to return."""


def lasting[T](faults: Callable[[], Iterable[T]], limit_s: float) -> list[T]:
    """Return the faults that have not gone away within the time, nor within four looks.

    On a busy machine one look takes all that time, and a crashing task can end in the middle of it.
    """
    until_s, looks = time.monotonic() + limit_s, 1
    while (found := list(faults())) and (time.monotonic() < until_s or looks < 4):
        time.sleep(0.5)
        looks += 1
    return found


def watched(side: Side, step: Step, act: Callable[[Step], Done]) -> Outcome:
    """Act, and return what the side's engines show of it."""
    before, since_s, project = side.running(), time.time_ns() / 1e9, side.project
    done = act(step)
    after = side.running()
    side.tokens |= {container.role: container.facts["token"] for container in (*before, *after)}
    if not done.returncode and step.roles in ([], ["db"]):
        is_gone = step.kind == "down" and f"{project.name}_data" not in side.volumes()
        if project.has_named_volume:
            is_new = is_gone and step.has("-v")
        else:
            is_new = is_gone or step.has("-V")
        side.rows = "" if is_new else side.rows
    events = side.events(since_s)
    return Outcome(done=done, before=before, after=after, events=events, tokens=dict(side.tokens))


def crash(side: Side, role: str, *, starts_by_hand: bool = False) -> list[str]:
    """Kill the program of the role's first replica. Return a fault if it does not come back."""
    replicas = [container for container in side.running() if container.role == role]
    if not replicas:
        return []
    victim = replicas[0]
    (engine,) = (engine for engine in side.engines if engine.host == victim.host)
    engine.kill_process(engine.inspected(victim.id)[0]["State"]["Pid"])
    if starts_by_hand:
        with engine.api() as api:
            api.wait(victim.id)
            api.start(victim.id)

    def missing() -> Iterator[str]:
        tokens = {x.facts["token"] for x in side.running() if x.role == role}
        if len(tokens - {victim.facts["token"]}) < len(replicas):
            yield f"healing: {role} is not back after its crash"

    return lasting(missing, HEAL_S)


class Watch:
    """Reads the reports during one life."""

    def __init__(self, world: World, ours: Ours) -> None:
        self._world, self._ours = world, ours
        self.doomed_by: list[str] = []
        """The hosts after whose loss the stack cannot start, by the last verdict."""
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
        self.doomed_by = verdicts.doomed_by(verdict.of_stack(project.name), ["cannot_start"])
        yield from verdicts.inconsistent(verdict)
        if verdict.is_well:
            reports = (run("why", project.name, "-o", "json"), run("volume", "ls", "-o", "json"))
            running = self._ours.running()
            for text in (*verdicts.unwell(project, running, *reports), *self._unreached(running)):
                yield f"verdict: all is well, but {text}"
            if any(container.role == "db" for container in running):
                stack = verdict.of_stack(project.name)
                yield from verdicts.misjudged(stack, project.name, reports[1])

    def foretold(self, project: Project) -> Row:
        """Return the verdict of the project's stack; empty if it has none."""
        return self._verdict().of_stack(project.name)

    def belied(self, stack: Row, before: Collection[Container], host: str) -> list[str]:
        """Return where the loss of the host, which has lasted a while, contradicts the verdict."""
        if stack.get("survives"):
            return lasting(lambda: self._stranded(before, host), stack["back_s"])
        is_doomed = host in verdicts.doomed_by(stack, verdicts.LASTING)
        if is_doomed and not lasting(lambda: self._stranded(before, host), REPORT_S):
            reasons = "; ".join(exception["sentence"] for exception in stack["exceptions"])
            return [f"verdict: all is back without {host}, but {stack['sentence']}: {reasons}"]
        return []

    def _stranded(self, before: Iterable[Container], host: str) -> Iterator[str]:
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
