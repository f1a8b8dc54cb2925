"""The steps of an app's life, and how they are drawn. Pure.

A step is a line of words. `{db}` stands for the name of a role's service, so a step means the same
in any project and after any other steps. That lets the shrinker leave steps out.
"""

import re
from collections.abc import Mapping
from random import Random

from attrs import frozen

from tools.walk.project import PAGES

RELEASE = "up -d --build --remove-orphans"
"""After this step, the cluster must run what the folder says, whatever happened before."""

_ANY, _SOME = "[{db}|{web}|{web}|{worker}|{admin}]", "[|||{db}|{web}|{worker}|{web} {db}]"

_PAGE = f"[{'|'.join(PAGES)}]"

HOST_FAULTS = ("reboot", "stop-engine", "freeze-node", "unplug")
MISHAPS = ("crash", "drain", *HOST_FAULTS)
"""The kinds of steps after which each container must see what it saw before."""

MOVES = ("move-in", "move-out")

ONLY_OURS = (
    *MOVES,
    *("bad-release", "bad-migration", "rehearse", "rollback", "commit", "drain"),
    *("backup", "search-logs", "read-as-neighbour", "overwrite", *HOST_FAULTS),
)
"""The first words of the steps that are not given to Compose."""

WEIGHTS = {
    # Compose's commands. `[a|b]` is a choice, and `;` separates steps that follow each other.
    "up -d [||--build|--build] [||--remove-orphans|--wait|--force-recreate|--pull missing]": 10,
    f"up -d [|--build|--no-deps|--force-recreate] {_ANY}": 4,
    "up -d --scale {web}=2": 1,
    "up -d [|--build] -V [||{web}|{db}]": 3,
    "--profile tools up -d": 1,
    "build [|-q|--no-cache] [|{web}]": 4,
    f"run --rm -T [||--no-deps|--build|-e VARIABLE=given] {_ANY} facts [0|0|7]": 8,
    f"exec -T [||--index 1|-e VARIABLE=given|-u root -w /tmp] {_ANY} facts [0|7]": 4,
    f"stop [||-t 5] {_SOME}": 5,
    f"start {_SOME}": 5,
    f"restart [||-t 5] {_SOME}": 4,
    "down [||-v|--remove-orphans|-t 5] [||{web}|{worker}|{db}]": 3,
    "down; up -d [|--build]": 3,
    "scale {web}=[1|2|3]": 2,
    f"logs [||--no-log-prefix|--no-color|--tail 5|-t|--since 1h] {_SOME}": 6,
    "config [--format json|--services|--volumes|--profiles|--images|-q]": 3,
    "ps [|-a|-q|--services|--format json|{web} {db}|--services --status running]": 4,
    "[ls|ls -q|top|port {web} 80|cp {web}:/version ./copied|version]": 3,
    "[kill|pause|rm -f|create|images|attach] {web}": 1,
    # Changes in the folder.
    "edit [version|version|variable|variable|file|secret]": 14,
    "edit [has_worker|has_migration|has_standby|opts_out|has_second_volume|has_health_check]": 5,
    "edit replicas": 1,
    f"edit [page|page|no-page] {_PAGE}": 6,
    f"edit [page|page|no-page] {_PAGE}; edit [page|no-page] {_PAGE}; up -d": 6,
    "edit [version|variable]; up -d --build": 4,
    # The actions of the app.
    f"overwrite {_PAGE}": 3,
    "crash [{db}|{web}|{worker}]": 3,
    # Steps that Compose lacks.
    "bad-release": 2,
    "bad-migration": 2,
    f"{RELEASE}; move-out; {RELEASE}": 1,
    "rehearse [|bad]": 2,
    "rollback [||{web}|{web}|--with-data]": 3,
    "backup run": 1,
    "backup [ls|open|open] {db}": 2,
    "backup restore {db} [||--path /data/rows|--to rows.tar]": 2,
    "backup undo {db}": 1,
    "search-logs [{db}|{web}|{web}|{worker}]": 3,
    "read-as-neighbour [{db}|{web}]": 1,
    "commit [|without-mount]": 1,
    "drain [{db}|{web}]": 2,
    "[reboot|stop-engine|freeze-node|unplug|unplug] [{db}|{web}]": 3,
}

_UNLIKE_COMPOSE = ("bad-release", "bad-migration", "rehearse", "rollback", "commit", "down")


@frozen
class Step:
    """One thing that happens to the app."""

    line: str

    @property
    def words(self) -> list[str]:
        """The words, with the roles in braces."""
        return self.line.split()

    @property
    def kind(self) -> str:
        """The command or event, without its options."""
        words = self.words[2:] if self.has("--profile") else self.words
        return " ".join(words[:2]) if words[0] == "backup" else words[0]

    @property
    def roles(self) -> list[str]:
        """The roles that the step names as services."""
        return [] if self.has("--scale") else re.findall(r"\{(\w+)\}", self.line)

    def words_for(self, names: Mapping[str, str]) -> list[str]:
        """Return the words, with the name of each role's service."""
        return [word.format_map(names) for word in self.words]

    def has(self, word: str) -> bool:
        """Return whether the step has this word."""
        return word in self.words


def drawn_steps(random: Random, count: int) -> list[Step]:
    """Return a life's steps. A `RELEASE` is more likely after a step that hinders comparison."""
    steps = [Step(random.choice(("up -d", "up -d", "move-in", "run --rm -T {web} facts")))]
    wants_release = steps[0].kind == "run"
    while len(steps) < count:
        (pattern,) = random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        if random.random() < (0.4 if wants_release else 0.03):
            pattern, wants_release = RELEASE, False
        line = re.sub(r"\[(.*?)\]", lambda found: random.choice(found[1].split("|")), pattern)
        steps += (Step(" ".join(part.split())) for part in line.split(";"))
        wants_release |= steps[-1].kind in _UNLIKE_COMPOSE
    return steps[:count]
