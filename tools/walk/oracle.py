"""The first judge: does a step do what it does under Compose? Pure."""

import json
from collections.abc import Iterator, Mapping, Sequence

from attrs import evolve, frozen

from tools.walk.app import facts_in
from tools.walk.differences import Difference, intended
from tools.walk.project import Project
from tools.walk.sides import Container, Done
from tools.walk.steps import Step

ABSENT = ("kill", "pause", "rm", "create", "images", "attach")


@frozen(kw_only=True)
class Outcome:
    """What one side shows of a step."""

    done: Done
    before: Sequence[Container]
    after: Sequence[Container]
    """The containers whose app answers, like `before`."""
    events: Sequence[tuple[str, str]]
    tokens: Mapping[str, str]
    """The token of each role's last start."""

    def of(self, role: str) -> list[Container]:
        """Return the role's containers after the step."""
        return [container for container in self.after if container.role == role]

    @property
    def renewed(self) -> set[str]:
        """The roles of which a container has started."""
        had = {container.facts["token"] for container in self.before}
        return {container.role for container in self.after if container.facts["token"] not in had}

    @property
    def is_unchanged(self) -> bool:
        """Whether the same containers run as before."""
        return not self.renewed and len(self.before) == len(self.after)


def disagreements(step: Step, project: Project, ours: Outcome, theirs: Outcome) -> Iterator[str]:
    """Yield each way in which an app or a script could tell the two sides apart."""
    code, wanted = ours.done.returncode, theirs.done.returncode
    if bool(code) != bool(wanted) or (7 in (code, wanted) and code != wanted):
        yield f"exit code: {code}; Compose has {wanted}: {theirs.done.stderr.splitlines()[-1:]}"
        return
    keys = ["version", "variable"]
    keys += [] if intended(Difference.EDITED_FILES) else ["file", "secret"]
    for role in project.names:
        here, there = (
            sorted(_only(container.facts, keys) for container in x.of(role)) for x in (ours, theirs)
        )
        if here != there:
            yield f"containers: {role} has {here or None}, and {there or None} with Compose"
    for order in _orders(step, project, theirs) - _orders(step, project, ours):
        yield f"order: only with Compose, {order}"
    if step.has("--since") and intended(Difference.OLD_LOGS):
        ours = _without_old_logs(ours, theirs)
    if code in (0, 7) and (mine := _output(step, ours)) != (other := _output(step, theirs)):
        yield f"output: {mine}, and {other} with Compose"


def _without_old_logs(ours: Outcome, theirs: Outcome) -> Outcome:
    """Leave out the roles that do not run, and whose logs Compose no longer has."""
    shown = {role for role, token in theirs.tokens.items() if token in theirs.done.stdout}
    tokens = {role: token for role, token in ours.tokens.items() if role in shown or ours.of(role)}
    return evolve(ours, tokens=tokens)


def _only(facts: Mapping[str, str], keys: Sequence[str]) -> str:
    return " ".join(f"{key}={facts.get(key)}" for key in keys)


def _orders(step: Step, project: Project, outcome: Outcome) -> set[str]:
    """Return the orders of `depends_on` that the step has not broken."""

    def precedes(first: tuple[str, str], second: tuple[str, str]) -> bool:
        events = list(outcome.events)
        return second not in events or first not in events[events.index(second) :]

    found = set()
    for role, needed in ((role, node) for role, some in project.needs.items() for node in some):
        if step.kind in ("stop", "down") and precedes(("die", role), ("kill", needed)):
            found.add(f"{role} ends before {needed} gets its signal")
        is_ready = ("die" if needed == "migration" else "start", needed)
        if step.kind in ("up", "start", "restart") and precedes(is_ready, ("start", role)):
            found.add(f"{role} starts after {needed}")
    return found


def _output(step: Step, outcome: Outcome) -> object:
    """Return the part of the standard output on which both sides must agree."""
    text = outcome.done.stdout
    match step.kind:
        case "run":
            return _only(facts_in(text), ("version", "variable", "file", "secret"))
        case "exec":
            return _only(facts_in(text), ("version", "variable"))
        case "logs":
            shown = sorted(role for role, token in outcome.tokens.items() if token in text)
            return shown, step.has("--no-log-prefix") and "|" in text
        case "config" if step.has("json"):
            config = json.loads(text)
            for service in config["services"].values() if intended(Difference.EXTENSIONS) else ():
                service.pop("x-meshswarm", None)
            return config
        case "config" | "ps" if step.kind == "config" or step.has("--services"):
            return sorted(text.split())
        case "ps" | "ls" | "top" | "port" if not intended(Difference.LISTS):
            return text
    return None
