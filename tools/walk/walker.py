"""Live through seeded lives, count what they have tried, and shrink the ones that fail."""

import time
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from math import inf
from random import Random
from textwrap import indent

from attrs import Factory, define, frozen

from tools.walk.life import Life
from tools.walk.project import Project, drawn_project
from tools.walk.steps import Step, drawn_steps
from tools.walk.world import World


@frozen(kw_only=True)
class Finding:
    """A fault, with the steps up to the one that has shown it."""

    fault: str
    steps: Sequence[Step]
    script: Sequence[str]
    output: str

    @property
    def kind(self) -> tuple[str, str]:
        """Findings of one kind count as the same fault."""
        return self.steps[-1].kind, self.fault.partition(":")[0]

    def __str__(self) -> str:
        return f"`{self.steps[-1].line}`: {self.fault}\n{indent(self.output[-600:], '    | ')}"


@define
class Tally:
    """What a walk has tried and found."""

    steps: int = 0
    compared: int = 0
    faulty: int = 0
    pairs: set[tuple[str, str]] = Factory(set)

    def __str__(self) -> str:
        kinds = {kind for pair in self.pairs for kind in pair}
        return (
            f"{self.steps} steps, {self.compared} of them compared with Compose, "
            f"{self.faulty} with faults; {len(self.pairs)} of the {len(kinds) ** 2} pairs of "
            f"{len(kinds)} kinds of steps"
        )


def drawn(seed: int, count: int) -> tuple[Project, list[Step]]:
    """Return the project and the first `count` steps of a seed."""
    random = Random(seed)
    return drawn_project(random), drawn_steps(random, count)


def live(
    world: World, project: Project, steps: Sequence[Step], tally: Tally, until_s: float = inf
) -> Iterator[Finding]:
    """Take the steps, print each, and yield their faults. No step begins after `until_s`."""
    life = Life(world, project)
    try:
        for number, step in enumerate(steps, 1):
            began_s, faults = time.monotonic(), life.take(step)
            code = 0 if step.kind == "edit" else life.last.returncode
            print(
                f"{number:4} {time.monotonic() - began_s:5.1f} s  exit {code}  {step.line}",
                flush=True,
            )
            tally.steps += 1
            tally.faulty += bool(faults)
            tally.pairs.update(pairwise(step.kind for step in steps[:number]))
            for fault in faults:
                script, output = tuple(life.shell.script), life.last.stderr
                yield Finding(fault=fault, steps=steps[:number], script=script, output=output)
            if faults and code and number == 1:
                return  # all later steps would fail for the same reason
            if time.monotonic() > until_s:
                return
    finally:
        tally.compared += life.twin.compared
        life.end()


def shrunk(finding: Finding, attempt: Callable[[Sequence[Step]], Sequence[Finding]]) -> Finding:
    """Leave out ever smaller runs of steps, as long as a fault of the same kind shows.

    This is Zeller's delta debugging. It needs far fewer attempts than Hypothesis, and each attempt
    here takes a minute.
    """
    size = len(finding.steps) // 2
    while size:
        end = len(finding.steps) - 1
        while end > 0:
            fewer = [*finding.steps[: max(0, end - size)], *finding.steps[end:]]
            finding = next(
                (other for other in attempt(fewer) if other.kind == finding.kind), finding
            )
            end = min(end - size, len(finding.steps) - 1)
        size //= 2
    return finding
