"""List the buttons with their equivalent commands. `children.dashboard` has their actions."""

import re
from collections.abc import Mapping
from string import Formatter

from attrs import frozen

from meshswarm.errors import Invalid
from meshswarm.model.access import AccessRole, Need

_NAME = re.compile(r"[^\s=\x00-][^\s=\x00]{0,254}")
"""No name begins with `-`, so no field can become an option."""

_NUMBER = re.compile(r"[0-9]{1,9}")
_NUMBERS = ("replicas", "to")
_LIST = "volumes"
"""The field with several names, separated by spaces. Each becomes an argument."""


@frozen
class Verb:
    """A command, with the names of the posted fields in braces."""

    command: str
    done: str
    """The message once the cluster has accepted the command."""
    role: AccessRole = AccessRole.DEPLOY
    waits: bool = True
    """Whether the command has `--detach`. A button never waits, since the page shows progress."""
    question: str = ""
    """The question before a command that stops tasks or gives up data."""

    @property
    def need(self) -> Need:
        """The role that the command needs. The cluster checks it again, and the stack too."""
        return Need(self.role, f"`{self.command.partition(' {')[0].removesuffix(' -p')}`")

    def arguments(self, fields: Mapping[str, str]) -> list[str]:
        """Return the arguments of `meshswarm`. Raises `Invalid` if a field does not fit."""
        for name in filter(None, (part[1] for part in Formatter().parse(self.command))):
            is_number, text = name in _NUMBERS, fields.get(name, "")
            values = text.split(" ") if name == _LIST else [text]
            if not all(map((_NUMBER if is_number else _NAME).fullmatch, values)):
                raise Invalid(f"`{name}` must be a {'whole number' if is_number else 'name'}")
        return self.words(fields)

    def words(self, fields: Mapping[str, str]) -> list[str]:
        """Return the arguments of `meshswarm`, without checking the fields."""
        return self.command.format_map(fields).split(" ")


_ADMIN = AccessRole.ADMIN

VERBS: Mapping[str, Verb] = {
    "service-scale": Verb("service scale {service}={replicas}", "{service} scales to {replicas}."),
    "service-restart": Verb("service restart {service}", "{service} restarts."),
    "service-stop": Verb(
        "stop {service}",
        "{service} stops.",
        question="Stop {service}? It serves nobody until you start it. Its volumes stay.",
    ),
    "service-start": Verb("start {service}", "{service} starts."),
    "service-rollback": Verb("rollback {service} --to {to}", "{service} rolls back."),
    "service-pause": Verb(
        "service pause {service}", "The rollout of {service} is paused.", waits=False
    ),
    "service-resume": Verb("service resume {service}", "The rollout of {service} goes on."),
    "service-rm": Verb(
        "service rm {service}",
        "{service} is removed.",
        question="Remove {service}? Its tasks stop, and its volumes stay.",
    ),
    "stack-rollback": Verb("rollback -p {stack} --to {to}", "{stack} returns to revision {to}."),
    "stack-rollback-secrets": Verb(
        "rollback -p {stack} --to {to} --yes", "{stack} returns to revision {to}."
    ),
    "stack-stop": Verb(
        "stop -p {stack}",
        "{stack} stops.",
        question="Stop all services of {stack}? They serve nobody until you start them. "
        "Its volumes stay, and its jobs keep their schedules.",
    ),
    "stack-start": Verb("start -p {stack}", "{stack} starts."),
    "stack-rm": Verb(
        "stack rm {stack}",
        "{stack} is removed.",
        question="Remove {stack}? Its services and jobs stop. Its revisions, configs and secrets "
        "are deleted, so no rollback can undo this. Its named volumes stay.",
    ),
    "git-sync": Verb("git sync {source}", "The leader looks for a new commit of {source}."),
    "git-pause": Verb("git pause {source}", "{source} is paused.", waits=False),
    "git-resume": Verb("git resume {source}", "{source} is followed again.", waits=False),
    "job-run": Verb("job run {job}", "{job} runs."),
    "job-pause": Verb("job pause {job}", "The schedule of {job} is paused.", waits=False),
    "job-resume": Verb("job resume {job}", "The schedule of {job} goes on.", waits=False),
    "job-cancel": Verb(
        "job cancel {job}",
        "{job} is cancelled.",
        question="Stop all runs of {job}? Their work stays unfinished.",
    ),
    "node-drain": Verb(
        "node drain {node}",
        "The drain of {node} has begun.",
        _ADMIN,
        question="Move all tasks off {node}? A service with one replica may be down meanwhile.",
    ),
    "node-pause": Verb("node pause {node}", "{node} takes no new tasks.", _ADMIN, waits=False),
    "node-activate": Verb("node activate {node}", "{node} takes tasks again.", _ADMIN, waits=False),
    "backup-run": Verb("backup run", "The backup has begun.", _ADMIN),
    "backup-drill": Verb(
        "backup drill",
        "The drill has begun.",
        _ADMIN,
        waits=False,
        question="Try the newest backup? That takes disk space and processor time from the apps.",
    ),
    "backup-restore": Verb(
        "backup restore {service} --yes", "The restore of {service} has begun.", _ADMIN
    ),
    "volume-takeover": Verb("volume takeover {volume} --yes", "The standby takes {volume} over."),
    "volume-failback": Verb(
        "volume takeover {volume} --back --yes", "{volume} returns to its retained data."
    ),
    "volume-forget": Verb(
        "volume forget {volumes} --node {node}",
        "Tasks may start without the data of {volumes}.",
        waits=False,
        question="Start without the data in {volumes}? It stays behind on {node}.",
    ),
}
