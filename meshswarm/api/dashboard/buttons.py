"""Describe buttons. Each stands for one command of the command line, and posts to `/ui/do/VERB`."""

import shlex
from collections.abc import Mapping

from attrs import Factory, evolve, field, frozen
from attrs.validators import in_

from meshswarm.actions.checks.effect import Effect
from meshswarm.api.dashboard.verbs import VERBS
from meshswarm.model.access import Access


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
    """Return the button for `service ACTION`: pause, resume, restart or rm."""
    return Button(
        verb=f"service-{action}",
        label=label,
        fields={"service": name},
        stack=stack,
        question=question,
    )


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
