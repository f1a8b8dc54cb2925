"""The third judge: is "all is well" true, and does the cluster accept its own remedies? Pure."""

import json
import re
import shlex
from collections.abc import Collection, Iterator

from attrs import frozen

from tools.apps.claims import is_protected
from tools.sim.checkers.problems import Row, errors_and_warnings, malformed, troubles
from tools.walk.project import Project
from tools.walk.sides import Container, Done

READING = ("why", "logs", "help", "events", "top", "ls", "ps", "status", "inspect")
"""The commands, and the verbs of commands, that change nothing."""

LONG_NAME = re.compile(r"[\w.-]{20,}")

LASTING = ("cannot_start", "no_standby", "stays_down")
"""The reasons for a verdict of `fails` that do not pass by themselves."""


@frozen(kw_only=True)
class Verdict:
    """The two forms of `status`."""

    document: Done
    text: Done

    @property
    def problems(self) -> list[Row] | None:
        """The problems in the JSON; None if the cluster could not say."""
        found: list[Row] | None = json.loads(self.document.stdout or "{}").get("problems")
        return found

    @property
    def is_well(self) -> bool:
        """Whether the JSON has neither an error nor a warning, except about a lack of backups."""
        return self.problems is not None and not troubles(self.problems)

    def of_stack(self, name: str) -> Row:
        """Return whether the stack survives the loss of a server; empty if it has no verdict."""
        rows = json.loads(self.document.stdout or "{}").get("verdicts") or ()
        return next((row for row in rows if row["stack"] == name), {})

    @property
    def remedies(self) -> list[tuple[str, ...]]:
        """The words of each first remedy that is a command of meshswarm."""
        firsts = (
            x["command"]
            for trouble in troubles(self.problems or ())
            for x in trouble["remedies"][:1]
        )
        ours = (first for first in dict.fromkeys(firsts) if first.startswith("meshswarm "))
        return [tuple(shlex.split(network)[1:]) for network in ours]


def inconsistent(verdict: Verdict) -> Iterator[str]:
    """Yield the faults in the form of the list, and where the text disagrees with it."""
    if verdict.problems is None:
        yield f"verdict: `status` has no list of problems: {verdict.document.stderr[-300:]}"
        return
    # A sentence may exceed its limit for the sake of long names.
    rows = [{**row, "sentence": LONG_NAME.sub("NAME", row["sentence"])} for row in verdict.problems]
    yield from (f"verdict: {text}" for text in malformed(rows))
    sentences = [row["sentence"] for row in errors_and_warnings(verdict.problems)]
    if ("all is well" in verdict.text.stdout.splitlines()) == bool(sentences):
        yield f"verdict: the JSON has {sentences}, and the text says: {verdict.text.stdout[:300]}"


def unwell(
    project: Project, running: Collection[Container], why: Done, volumes: Done
) -> Iterator[str]:
    """Yield the reasons for which `status` must not say that all is well."""
    roles = {f"{project.name}_{name}": role for role, name in project.names.items()}
    answering = {"migration", *(container.role for container in running)}
    for service in json.loads(why.stdout or "{}").get("services", ()):
        if service["desired"] and roles.get(service["service"]) not in answering:
            yield f"no container of {service['service']} answers"
    for row in json.loads(volumes.stdout or "[]"):
        if not is_protected([row]):
            yield f"no copy of {row['name']} is in sync"


def misjudged(stack: Row, name: str, volumes: Done) -> Iterator[str]:
    """Yield where the verdict of a stack whose database runs contradicts the list of volumes."""
    rows = [x for x in json.loads(volumes.stdout or "[]") if x["name"] == f"{name}_data"]
    is_copied = is_protected(rows) and all(row["standbys"] for row in rows)
    if not stack:
        yield "verdict: the stack runs, but has none"
    elif rows and stack["survives"] and not (is_copied and stack["back_s"]):
        yield f"verdict: no copy of the data is in sync, but {stack['sentence']}"
    elif rows and is_copied and any(error["code"] == "no_standby" for error in stack["exceptions"]):
        yield f"verdict: the data has a copy, but {stack['sentence']}"


def has_exception(stack: Row, codes: Collection[str]) -> bool:
    """Return whether the stack's verdict has an exception with one of these codes."""
    return any(exception["code"] in codes for exception in stack.get("exceptions", ()))


def doomed_by(stack: Row, codes: Collection[str]) -> list[str]:
    """Return the hosts whose loss a running stack would not survive, for one of these reasons."""
    is_doomed = has_exception(stack, codes) and not has_exception(stack, ["not_running"])
    return list(stack["fatal_nodes"]) if is_doomed else []


def is_reading(words: tuple[str, ...]) -> bool:
    """Return whether the command changes nothing."""
    return any(word in READING for word in words[:2])
