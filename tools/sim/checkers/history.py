"""Checks that each user's command was carried out exactly once, and that answers are true.

The checker has its own small model of services and jobs, which it updates from committed commands.
"""

from attrs import define, evolve, field

from meshswarm.forecast.clock import Violation
from meshswarm.ids import ClientId, Index, ServiceId, digest_id
from meshswarm.model.job import JobSpec
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.stack_revision import stack_revision_key
from meshswarm.store.commands import (
    Command,
    PauseRollout,
    PutStack,
    RegisterNode,
    RemoveService,
    RemoveStack,
    RestartService,
    ResumeRollout,
    RollBackService,
    ScaleService,
    UpdateNode,
    decode_command,
)
from meshswarm.store.log_entry import LogEntry, Request
from meshswarm.store.lookups.stack_revisions import restored_spec
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.jobs import CancelRun, PauseJob, RemoveJob, ResumeJob, RunJob
from meshswarm.store.topics.members import ImportMembers, PutJoinToken, RemoveMember, SetMemberRole
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.view import Key, View

Name = tuple[ClientId, int]
"""The client and sequence number of a request."""


@define(eq=False)
class RequestHistory:
    """All requests of all users."""

    services: dict[str, tuple[ServiceId, ServiceSpec]] = field(factory=dict)
    """The services that should exist, by full name."""
    asked: dict[str, list[TaskSpec]] = field(factory=dict)
    """All task specs that users ever asked for, by service name."""
    stacks: set[str] = field(factory=set)
    jobs: dict[str, JobSpec] = field(factory=dict)
    newest_ack: Index = Index(0)
    """The highest index that a user has seen in an answer."""
    acknowledged: int = 0
    _first: dict[Name, Outcome] = field(factory=dict)
    """The outcome of each request when it was first applied."""
    _sent_after: dict[Name, Index] = field(factory=dict)

    # --- what users see -----------------------------------------------------------------------

    def sends(self, request: Request) -> None:
        """Note that a user sends a request for the first time."""
        self._sent_after[request.client, request.sequence] = self.newest_ack

    def acknowledges(self, request: Request, outcome: Outcome) -> None:
        """Check the answer to a request.

        It must match the log, and the request must come after everything that was acknowledged
        before it was sent.
        """
        name = (request.client, request.sequence)
        first = self._first.get(name)
        if first is None:
            raise Violation(f"{name} was acknowledged, but is not in the log")
        if first != outcome:
            raise Violation(f"{name} was told {outcome}, but the log says {first}")
        if outcome.index <= self._sent_after[name]:
            raise Violation(
                f"{name} was sent after {self._sent_after[name]} was acknowledged, "
                f"and took effect before it, at {outcome.index}"
            )
        self.newest_ack = max(self.newest_ack, outcome.index)
        self.acknowledged += 1

    def reads(self, asked_after: Index, view: View) -> None:
        """Check that a read includes `asked_after`, the newest acknowledged index when it began."""
        if view.index < asked_after:
            raise Violation(f"a read at {view.index} misses what was acknowledged: {asked_after}")
        self.newest_ack = max(self.newest_ack, view.index)

    # --- what the log says --------------------------------------------------------------------

    def committed(
        self, index: Index, data: bytes, before: View, outcome: Outcome, changed: frozenset[Key]
    ) -> None:
        """Check an entry when the first manager applies it."""
        entry = LogEntry.decoded(data)
        if entry.request is None:
            return
        name = (entry.request.client, entry.request.sequence)
        if name in self._first:
            if changed:
                raise Violation(f"{name} was carried out again at {index}")
            return
        self._first[name] = outcome
        command = decode_command(entry.command)
        if isinstance(command, ImportMembers | PutJoinToken | SetMemberRole | RemoveMember):
            return  # refused by rules of its own, which `tests/store/test_members.py` checks
        expected = self._carry_out(command, before)
        if (outcome.refusal is None) != expected:
            raise Violation(f"{name} at {index}: expected {expected}, the store says {outcome}")

    def _carry_out(self, command: Command, before: View) -> bool:
        """Update the model with a user's command. Return whether the command should succeed."""
        match command:
            case PutStack(spec=spec):
                self._drop(spec.name, keep={service.name for service in spec.services})
                for wanted in spec.services:
                    ours = min(before.nodes, default="")
                    made = ServiceId(digest_id("service", wanted.name, before.index + 1, ours))
                    self.services[wanted.name] = (
                        self.services.get(wanted.name, (made,))[0],
                        wanted,
                    )
                    self.asked.setdefault(wanted.name, []).append(wanted.task)
                self.stacks.add(spec.name)
                self._drop_jobs(spec.name)
                self.jobs |= {job.name: job for job in spec.jobs}
                return True
            case RemoveStack(name=name):
                if name not in self.stacks:
                    return False
                self.stacks.remove(name)
                self._drop_jobs(name)
                self._drop(name, keep=set())
                return True
            case ScaleService(service_id=service_id, replicas=replicas):
                found = self._named(service_id)
                if found is None or self.services[found][1].mode.is_global:
                    return False
                scaled = evolve(self.services[found][1], replicas=replicas)
                self.services[found] = (service_id, scaled)
                return True
            case RemoveService(service_id=service_id):
                return self._remove(self._named(service_id))
            case RegisterNode():
                return True
            case UpdateNode(node_id=node_id):
                return node_id in before.nodes
            case _:
                return self._carry_out_turn(command, before)

    def _carry_out_turn(self, command: Command, before: View) -> bool:
        """Update the model with a command about a rollout or a job.

        Return whether it should succeed.
        """
        match command:
            case RestartService(service_id=service_id):
                return self._restart(service_id, before)
            case PauseRollout(service_id=service_id) | ResumeRollout(service_id=service_id):
                last = before.rollouts.get(service_id)
                return last is not None and (last.phase.is_active or last.phase.is_paused)
            case RunJob(job_id=job_id) | PauseJob(job_id=job_id) | ResumeJob(job_id=job_id):
                return job_id in before.jobs
            case CancelRun(service_id=service_id):
                return service_id in before.runs
            case RemoveJob(job_id=job_id):
                job = before.jobs.get(job_id)
                return job is not None and self._remove_job(job.spec)
            case RollBackService(service_id=service_id):
                return self._go_back(service_id, before)
            case RollBackStack(name=name, to=number):
                kept = before.stack_revisions.get(stack_revision_key(name, number))
                put = None if kept is None else PutStack(spec=restored_spec(before, kept))
                return put is not None and self._carry_out(put, before)
            case _:
                return False

    def _remove_job(self, spec: JobSpec) -> bool:
        del self.jobs[spec.name]
        self._forget_stack(spec.stack)
        return True

    def _drop_jobs(self, stack: str) -> None:
        self.jobs = {name: job for name, job in self.jobs.items() if job.stack != stack}

    def _drop(self, stack: str, keep: set[str]) -> None:
        gone = [n for n, (_, s) in self.services.items() if s.stack == stack and n not in keep]
        for name in gone:
            del self.services[name]

    def _remove(self, name: str | None) -> bool:
        if name is None:
            return False
        _, spec = self.services.pop(name)
        self._forget_stack(spec.stack)
        return True

    def _forget_stack(self, stack: str | None) -> None:
        """Remove a stack that has neither services nor jobs left."""
        stacks = {other.stack for _, other in self.services.values()}
        stacks |= {job.stack for job in self.jobs.values()}
        if stack not in stacks:
            self.stacks.discard(stack or "")

    def _restart(self, service_id: ServiceId, before: View) -> bool:
        """Restart a service.

        If its last rollout was rolled back, the service keeps the older spec.
        """
        name, last = self._named(service_id), before.rollouts.get(service_id)
        if name is None:
            return False
        task = before.services[service_id].spec.task
        if last is not None and last.phase.goes_back and task in self.asked[name]:
            self.services[name] = (service_id, evolve(self.services[name][1], task=task))
        return True

    def _go_back(self, service_id: ServiceId, before: View) -> bool:
        """Roll a service back to the revision before its last rollout."""
        name, last = self._named(service_id), before.rollouts.get(service_id)
        if name is None or last is None or last.phase.goes_back:
            return False
        if before.services[service_id].spec.mode.is_job:
            return False
        if last.stable_revision == before.services[service_id].revision:
            return False
        task = before.revisions[service_id][last.stable_revision].task
        self.services[name] = (service_id, evolve(self.services[name][1], task=task))
        return True

    def _named(self, service_id: ServiceId) -> str | None:
        return next((name for name, (id_, _) in self.services.items() if id_ == service_id), None)

    def differs_from(self, view: View) -> list[str]:
        """Return a sentence for each difference between the view and what users asked for."""
        found = [
            f"service {name} is not as it was asked for"
            for name, (_, spec) in sorted(self.services.items())
            if not self._is_as_asked(view, name, spec)
        ]
        found += [
            f"service {name} should be gone"
            for name in sorted(view.service_ids)
            if name not in self.services and not _is_run(view, name)
        ]
        if {job.spec.name: job.spec for job in view.jobs.values()} != self.jobs:
            found.append(f"the jobs are not as asked for: {sorted(self.jobs)}")
        if set(view.stacks) != self.stacks:
            found.append(f"the stacks are {sorted(view.stacks)}, not {sorted(self.stacks)}")
        return found

    def _is_as_asked(self, view: View, name: str, spec: ServiceSpec) -> bool:
        """Return whether the service has the spec that was last asked for, or an older one after a
        rollback."""
        row = view.service_named(name)
        if row is None or evolve(row.spec, task=spec.task) != spec:
            return False
        last = view.rollouts.get(row.id)
        may_differ = last is not None and last.phase.goes_back
        return row.spec.task == spec.task or (may_differ and row.spec.task in self.asked[name])


def _is_run(view: View, name: str) -> bool:
    """Return whether the service with this name is a run of a job."""
    run = view.runs.get(view.service_ids[name])
    return run is not None and run.job_id is not None
