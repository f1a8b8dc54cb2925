"""The second judge: does the cluster keep its own promises? Pure."""

import json
import re
import shlex
from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from tools.walk.app import facts_in
from tools.walk.oracle import Outcome
from tools.walk.project import Project
from tools.walk.sides import HUNG, Container, Done
from tools.walk.steps import Step

REFUSALS = (2, 3, 4, 5, 6)
"""The exit codes of commands that have changed nothing."""


def unkept(step: Step, project: Project, outcome: Outcome, rows: str) -> Iterator[str]:
    """Yield the faults of a step that show without a further command."""
    done = outcome.done
    if done.returncode == HUNG or "Traceback" in done.stderr:
        yield "crash: the command hangs, or ends with a traceback"
    seen = [container.facts for container in outcome.of("db")]
    has_files = project.has_named_volume and not project.runs_postgres
    if step.kind == "run" and step.roles == ["db"] and has_files:
        seen += filter(None, [facts_in(done.stdout)])
    for facts in (shown for shown in seen if shown["rows"] != rows):
        yield f"data: the database has the rows [{facts['rows']}], and not [{rows}]"
    if done.returncode in REFUSALS and not outcome.is_unchanged:
        yield "refusal: other containers run than before"
    if done.returncode == 0:
        yield from (f"untrue success: {text}" for text in _untrue(step, project, outcome))


def _untrue(step: Step, project: Project, outcome: Outcome) -> Iterator[str]:
    ran = {container.role for container in outcome.before}
    match step.kind:
        case "up" | "move-in" | "commit":
            for role in step.roles or sorted(project.needs.keys() - {"migration", "admin"}):
                yield from _unlike_folder(step, project, role, outcome.of(role))
        case "stop" | "down":
            yield from (f"{x} still runs" for x in step.roles or project.needs if outcome.of(x))
        case "start":
            yield from (f"{role} does not run" for role in step.roles if not outcome.of(role))
        case "restart":
            yield from (f"{x} has not restarted" for x in {*(step.roles or ran)} - outcome.renewed)
    if step.has("--force-recreate"):
        yield from (f"{x} is not new" for x in {*(step.roles or ("db", "web"))} - outcome.renewed)
    if (count := re.search(r"\{web\}=(\d)", step.line)) and len(outcome.of("web")) != int(count[1]):
        yield f"web has {len(outcome.of('web'))} containers"


def _unlike_folder(
    step: Step, project: Project, role: str, running: Sequence[Container]
) -> Iterator[str]:
    keys = {"db": [], "web": ["variable", "file", "secret"]}.get(role, ["variable"])
    keys += ["version"] if role == "web" and (step.has("--build") or step.kind == "commit") else []
    if not running:
        yield f"{role} does not run"
    for key in (
        x for x in keys if any(container.facts[x] != getattr(project, x) for container in running)
    ):
        yield f"the {key} of {role} is not that of the folder"


def paused(outcome: Outcome) -> Iterator[str]:
    """Yield the roles with several replicas of which none ran at some moment of a release."""
    running = Counter(container.role for container in outcome.before)
    several = {role for role, count in running.items() if min(count, len(outcome.of(role))) > 1}
    for action, role in outcome.events:
        running[role] += {"start": 1, "die": -1}.get(action, 0)
        if role in several and not running[role]:
            several.remove(role)
            yield f"pause: all replicas of {role} were stopped at once"


def unforetold(plan: Done, project: Project, outcome: Outcome) -> Iterator[str]:
    """Yield the differences between the output of `plan` and the `up` that followed it."""
    if plan.returncode or outcome.done.returncode:
        if bool(plan.returncode) != (outcome.done.returncode in REFUSALS):
            yield f"plan: it ended with {plan.returncode}: {plan.stderr[-300:]}"
        return
    rows = json.loads(plan.stdout)["services"]
    starting = {row["name"] for row in rows if row["tasks"] or row["replaced"]}
    for role in project.needs.keys() - {"migration", "admin"}:
        is_foretold = f"{project.name}_{project.names[role]}" in starting
        if is_foretold != (role in outcome.renewed):
            yield f"plan: it foretold {'a' if is_foretold else 'no'} new task of {role}"


def unlogged(tokens: Collection[str], logs: Done) -> Iterator[str]:
    """Yield a fault if the logs lack more of these starts than their warnings account for."""
    missing = [token for token in tokens if token not in logs.stdout]
    if len(missing) > logs.stderr.count("log of"):
        yield f"logs: {len(missing)} of {len(tokens)} starts are missing: {', '.join(missing)}"


def hinted(done: Done) -> list[str]:
    """Return the words of the first command in an error's hint, unless it has a placeholder."""
    found = re.search(r"hint: .*?meshswarm ([^`;,\n]+)", done.stderr)
    return shlex.split(found[1]) if found and not re.search(r"\b[A-Z]{3,}", found[1]) else []


def misreported(
    project: Project, running: Collection[Container], ps: Done, why: Done, *verdicts: Done
) -> Iterator[str]:
    """Yield where the reports differ from the containers. `verdicts` are `status` and `doctor`."""
    tasks = json.loads(ps.stdout or "[]")
    listed = {task["runtime_id"] for task in tasks if task["state"] == "running"}
    if listed != {container.id for container in running}:
        yield f"reports: `ps` has {len(listed)} running tasks, and {len(running)} answer"
    roles = {f"{project.name}_{name}": role for role, name in project.names.items()}
    down, is_whole = [], True
    for service in json.loads(why.stdout or "{}").get("services", ()):
        role = roles.get(service["service"])
        count = sum(container.role == role for container in running)
        is_whole &= service["healthy"] == service["desired"] and "paused" not in str(
            service["summary"]
        )
        if role != "migration" and service["healthy"] > count:
            yield (
                f"reports: `why` has {service['healthy']} healthy tasks of {role}, "
                f"and {count} answer"
            )
        if role != "migration" and service["desired"] and not count:
            down.append(service["service"])
    for done in verdicts:
        text = done.stdout + done.stderr
        if down and not any(name in text for name in down):
            yield f"reports: `{done.args[1]}` does not name {down[0]}, which is down"
        if is_whole and (said := re.search(rf"{project.name}_.*(down|short|are well).*", text)):
            yield f"reports: all tasks answer, but `{done.args[1]}` says: {said[0]}"
