"""Describe buttons. Each stands for one command of the command line, and posts to `/ui/do/VERB`."""

import shlex
from collections.abc import Mapping

from attrs import Factory, evolve, field, frozen
from attrs.validators import in_

from meshswarm.actions.checks.effect import Effect
from meshswarm.actions.checks.git import notes_by_hand
from meshswarm.api.dashboard.verbs import VERBS
from meshswarm.control.volumes.host_volumes import data_for, is_lost
from meshswarm.model.access import Access
from meshswarm.model.job import Job
from meshswarm.model.service import Service
from meshswarm.store.commands import RemoveService
from meshswarm.store.lookups.volumes import owner_of, places_of
from meshswarm.store.view import View


@frozen(kw_only=True)
class Button:
    """A button, as the macro `button` of `parts.html` draws it."""

    verb: str = field(validator=in_(VERBS))
    label: str
    fields: Mapping[str, str] = field(default=Factory(dict), hash=False)
    stack: str | None = None
    """The stack that the button changes; None for an object outside all stacks."""
    is_advised: bool = False
    """Whether this is the one step that helps."""
    question: str = ""
    """The question before the button posts, in place of the verb's own."""
    number: str = ""
    """The field whose number the user may change beside the question."""
    if_none: str = ""
    """The warning beside the question while that number is 0."""
    if_several: str = ""
    """The warning beside the question while that number is above 1."""

    @property
    def command(self) -> str:
        """The command that the button runs. With `number`, it ends in that number."""
        return command(*VERBS[self.verb].words(self.fields))

    @property
    def asks(self) -> str:
        """Return the question before the button posts; empty to post at once."""
        return self.question or VERBS[self.verb].question.format_map(self.fields)

    def as_advice(self) -> Button:
        """Return this remedy as the advised step, unless it has a harm to ask about.

        A rollback asks only to show its changes: as a remedy it replaces a revision that fails.
        """
        return evolve(self, is_advised=not self.asks or self.verb == "service-rollback")

    def is_for(self, access: Access) -> bool:
        """Return whether a client with this access may use the button."""
        is_own = not access.stacks or self.stack in access.stacks
        return access.role.includes(VERBS[self.verb].role) and is_own


def command(*words: str) -> str:
    """Return `meshswarm` with these arguments, quoted for a shell."""
    return shlex.join(("meshswarm", *words))


def service_button(
    action: str, label: str, name: str, stack: str | None, question: str = ""
) -> Button:
    """Return the button for an action on a service: pause, resume, restart, stop, start or rm."""
    return Button(
        verb=f"service-{action}",
        label=label,
        fields={"service": name},
        stack=stack,
        question=question,
    )


def with_git_note(view: View, service: Service, button: Button) -> Button:
    """Add to the button's question what becomes of its change in a stack that follows git."""
    undone = ("service-scale", "service-rm", "service-stop", "stack-stop")
    if button.verb not in undone or not button.asks:
        return button
    notes = notes_by_hand(view, [RemoveService(service_id=service.id)])
    said = (f"The {note.replace('`', '')}." for note in notes)
    return evolve(button, question=" ".join((button.asks, *said)))


def rollback_button(label: str, name: str, stack: str | None, revision: int) -> Button:
    """Return the button that brings a service back to this revision."""
    return Button(
        verb="service-rollback",
        label=label,
        fields={"service": name, "to": str(revision)},
        stack=stack,
    )


def about_data(effect: Effect) -> str:
    """Return the sentences about data in the question of a rollback."""
    harms = (f"Warning: {warning}." for warning in (*effect.left, *effect.deleted))
    return " ".join((*harms, "The data in volumes does not go back."))


def scale_button(
    label: str, name: str, stack: str | None, replicas: int, question: str = ""
) -> Button:
    """Return the button that sets the number of replicas. With a question, the user chooses it."""
    return Button(
        verb="service-scale",
        label=label,
        fields={"service": name, "replicas": str(replicas)},
        stack=stack,
        question=question,
        number="replicas" if question else "",
    )


def node_button(action: str, label: str, name: str, question: str = "") -> Button:
    """Return the button for `node ACTION`: pause, drain or activate."""
    return Button(
        verb=f"node-{action}",
        label=label,
        fields={"node": name},
        question=question,
    )


# --- jobs and lost data, whose buttons need more of the state than a service's row ----------------


def job_buttons(view: View, service: Service) -> list[Button]:
    """Return the buttons for the job of which this service is a run."""
    run = view.runs.get(service.id)
    job = view.jobs.get(run.job_id) if run is not None and run.job_id is not None else None
    if run is None or job is None:
        return []
    labels = {} if run.phase.is_over else {"job-cancel": "Cancel the job"}
    if run.phase.is_over and job.spec.is_manual:
        labels["job-run"] = "Run again"
    return _with_schedule(job, labels)


def idle_job_buttons(job: Job) -> list[Button]:
    """Return the buttons for a job that has no run to show."""
    return _with_schedule(job, {"job-run": "Run now"} if job.spec.is_manual else {})


def _with_schedule(job: Job, labels: dict[str, str]) -> list[Button]:
    """Return the buttons with these verbs and labels, then the one for the job's schedule."""
    if job.is_paused:
        labels["job-resume"] = "Resume its schedule"
    elif job.spec.schedule:
        labels["job-pause"] = "Pause its schedule"
    fields, stack = {"job": job.spec.name}, job.spec.stack
    return [
        Button(verb=verb, label=text, fields=fields, stack=stack) for verb, text in labels.items()
    ]


def forget_button(view: View, service: Service, slot: int) -> Button | None:
    """Return the button that gives up the slot's volumes on a lost host; None if it has none."""
    held = view.held_volumes.get(f"{owner_of(view, service)}.{slot}")
    waits_for = data_for(service.spec, service.spec.task, str(slot))
    places = places_of(held) if held is not None else {}
    lost = {name: on for name, on in places.items() if waits_for.get(name) and is_lost(view, on)}
    if not lost:
        return None
    node_id = min(lost.values())
    node = view.nodes.get(node_id)
    volumes = " ".join(sorted(name for name, on in lost.items() if on == node_id))
    return Button(
        verb="volume-forget",
        label="Start without its data",
        fields={"volumes": volumes, "node": node.name if node else node_id},
        stack=service.spec.stack,
    )
