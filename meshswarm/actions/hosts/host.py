"""Look at a host, and run the steps of a plan on it."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from shlex import join
from typing import Protocol

from attrs import evolve, frozen

from meshswarm.actions.events import Tell, info, warning
from meshswarm.actions.hosts import facts as looking
from meshswarm.actions.hosts.build import Archives
from meshswarm.actions.hosts.bundles import Bundle
from meshswarm.actions.hosts.facts import Facts, HostNode
from meshswarm.actions.hosts.shell import Passwords, Shell
from meshswarm.actions.hosts.steps import Feed, ScriptStep, SoftwareGoal, prepare
from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound

Planner = Callable[[Facts], Sequence[ScriptStep]]

AGAIN = "mend that, and run the same command again: it continues where it stopped"

_SIDE_BY_SIDE = 8
"""The number of hosts that get their packages at the same time."""

_PROBE_S = 5

_PROBE = f"""
probe() {{
    said=$(timeout {_PROBE_S} bash -c 'exec 3<>"/dev/tcp/$0/$1"' "${{1%:*}}" "${{1##*:}}" 2>&1) ||
        case $said in *refused*) ;; *) return ;; esac
    echo "$1"
}}
for one; do probe "$one" & done; wait
"""
"""Prints the addresses that answer. A refusal is an answer too, since no node listens yet."""


class Ask(Protocol):
    """Connects to the cluster, and returns the result of `work`."""

    def __call__[T](self, work: Callable[[Client], Awaitable[T]], /) -> T:
        """Run the work."""


@frozen(kw_only=True)
class Plan:
    """The steps that a command would take, in words, by host."""

    steps: Mapping[str, Sequence[str]]
    warnings: Sequence[str] = ()


@frozen(kw_only=True)
class HostsJob:
    """The values that all hosts of one command share."""

    goal: SoftwareGoal
    archives: Archives
    tell: Tell


class Host:
    """A host with a root shell, and its latest facts."""

    def __init__(self, shell: Shell, passwords: Passwords) -> None:
        self.name = shell.name
        self.shell = shell
        # sudo would drop this variable. Its third word is the address that ssh has reached.
        words = shell.run('echo "${SSH_CONNECTION:-- - - -}"', "log in").split()
        self._ssh_address = words[-2]
        shell.become_root(passwords)
        self.facts = self._look()

    def make_witness(self) -> None:
        """Let all further plans give this host a witness, and none of the programs for tasks."""
        self.facts = evolve(self.facts, becomes_witness=True)

    @property
    def node(self) -> HostNode:
        """Return the host's node. Raises `NotFound` if it has none."""
        if self.facts.node is None:
            raise NotFound("the host has no node", where=self.name)
        return self.facts.node

    def _look(self) -> Facts:
        output = self.shell.run(looking.SCRIPT, "look at the host")
        try:
            return looking.facts_in(output, self._ssh_address)
        except Invalid as error:
            raise Invalid(error.message, where=self.name, hint=error.hint) from error

    def reached(self, addresses: Iterable[str]) -> set[str]:
        """Return those of these `HOST:PORT` that the host reaches."""
        script = f"set +e -- {join(addresses)}\n{_PROBE}"
        return set(self.shell.run(script, "try the addresses of the other hosts").split())

    def carry_out(self, planner: Planner, job: HostsJob, token: Callable[[], str] = str) -> None:
        """Run the steps that the planner finds in the facts, and look at the host again.

        :raises MeshswarmError: at the first step that fails, unless the host can do without it.
        """
        steps = list(planner(self.facts))
        while steps:
            step = steps.pop(0)
            job.tell(info(f"{self.name}: {step.words}"))
            try:
                self.shell.run(step.script, step.words, self._input(step, job, token))
            except MeshswarmError as error:
                if not step.if_failed:
                    error.hint = error.hint or AGAIN
                    raise
                said = "; ".join([error.message, *error.details, step.if_failed])
                job.tell(warning(f"{self.name}: {said}"))
            if step.changes_facts or not steps:
                self.facts = evolve(self._look(), becomes_witness=self.facts.becomes_witness)
            if step.changes_facts:
                steps = list(planner(self.facts))
                if steps and steps[0].changes_facts:
                    raise MeshswarmError(
                        f"programs are still missing after the attempt to {steps[0].words}",
                        where=self.name,
                        hint=AGAIN,
                    )

    def _input(self, step: ScriptStep, job: HostsJob, token: Callable[[], str]) -> bytes:
        if step.feed is Feed.WHEELS:
            return job.archives.of_wheels(self.facts)
        if isinstance(step.feed, Bundle):
            return job.archives.of_bundle(step.feed)
        return token().encode() if step.feed is Feed.TOKEN else step.given


def prepare_all(hosts: Iterable[Host], job: HostsJob) -> None:
    """Put packages and the build on these hosts, side by side.

    :raises MeshswarmError: the first failure, once the hosts that have begun are done.
    """
    planner = partial(prepare, goal=job.goal)
    with ThreadPoolExecutor(_SIDE_BY_SIDE, "prepare") as threads:
        list(threads.map(lambda host: host.carry_out(planner, job), hosts))


def refuse(reasons: Iterable[tuple[Host, str]]) -> None:
    """Raise `Conflict` with all these reasons, if there are any."""
    if details := [f"{host.name}: {reason}" for host, reason in reasons]:
        raise Conflict("nothing was changed, because of these obstacles", details=details)


def repeated(hosts: Iterable[Host]) -> Iterator[tuple[Host, str]]:
    """Yield each host that is an earlier one again, with the reason to refuse it."""
    seen: dict[tuple[str, str], Host] = {}
    for host in hosts:
        # Clones share their name, and containers may share the id of the kernel's boot.
        first = seen.setdefault((host.facts.boot_id, host.facts.hostname), host)
        if first is not host:
            yield host, f"it is the same host as {first.name}: name each host once"


def words_of(steps: Iterable[ScriptStep]) -> list[str]:
    """Return the words of these steps."""
    return [step.words for step in steps]
