"""Define a stack's verdict: whether it survives the loss of any one server, and at what cost."""

from collections.abc import Iterator, Mapping
from enum import Enum

from attrs import frozen

from meshswarm.formats.plain_text import plain_line
from meshswarm.formats.wording import listed, seconds

MOST_NAMED = 3


class Outcome(Enum):
    """The answer of a verdict."""

    SURVIVES = "survives"
    ONCE_IN_SYNC = "once_in_sync"
    """The stack will survive once the copies that are under way are in sync."""
    FAILS = "fails"
    UNKNOWN = "unknown"
    """The forecasts did not finish, as in a very large cluster."""


class Gap(Enum):
    """The code of an exception."""

    ONE_SERVER = "one_server"
    NO_MAJORITY = "no_majority"
    NO_STANDBY = "no_standby"
    NO_COPY = "no_copy"
    COPY_BEHIND = "copy_behind"
    CANNOT_START = "cannot_start"
    STAYS_DOWN = "stays_down"
    NOT_RUNNING = "not_running"
    FEWER_REPLICAS = "fewer_replicas"
    EXEMPT = "exempt"
    STARTS_EMPTY = "starts_empty"
    DIFFERENT_MOMENTS = "different_moments"
    IN_MEMORY = "in_memory"


@frozen
class Caveat:
    """An exception to the promise that a stack comes back with its data."""

    code: Gap
    sentence: str
    help: str
    services: tuple[str, ...] = ()
    is_fatal: bool = False
    """Whether the stack does not come back because of it."""

    def __str__(self) -> str:
        return f"{self.sentence}; {self.help}"


@frozen(kw_only=True)
class Verdict:
    """What the power cut of one server does to a stack, at worst."""

    stack: str
    outcome: Outcome
    back_s: int | None = None
    """The longest outage, without the programs' own start; None unless the stack comes back."""
    loss_s: int | None = None
    """The most seconds of writes that a copy lacks; None unless the stack comes back."""
    fatal_nodes: tuple[str, ...] = ()
    exceptions: tuple[Caveat, ...] = ()

    @property
    def survives(self) -> bool:
        """Return whether the stack would come back if a server lost its power now."""
        return self.outcome is Outcome.SURVIVES

    @property
    def sentence(self) -> str:
        """Return the verdict without its exceptions."""
        if self.outcome is Outcome.UNKNOWN:
            instead = "try `meshswarm simulate --kill NODE`"
            return f"{self.stack} has no verdict, since its forecasts did not finish; {instead}"
        if self.outcome is Outcome.FAILS:
            where = listed(self.fatal_nodes, " or ", most=MOST_NAMED) or "a server"
            return f"{self.stack} does not survive the loss of {where}"
        back = f"back in about {seconds(self.back_s)}" if self.back_s else "it keeps running"
        loss = f"up to {seconds(self.loss_s)} of writes are" if self.loss_s else "no writes are"
        said = f"the loss of any one server: {back}, and {loss} lost"
        if self.survives:
            return f"{self.stack} survives {said}"
        return f"once its standby copy is in sync, {self.stack} will survive {said}"

    def lines(self) -> Iterator[str]:
        """Yield the sentence, and a line for each exception."""
        yield self.sentence
        for one in self.exceptions:
            word = "because" if one.is_fatal else "also" if self.back_s is None else "except"
            yield f"  {word}: {plain_line(str(one))}"


Verdicts = Mapping[str, Verdict | None]
"""The stacks that have been judged, by name. A stopped stack has None."""


def verdict_row(verdict: Verdict) -> dict[str, object]:
    """Return the verdict for programs."""
    return {
        "stack": verdict.stack,
        "survives": verdict.survives,
        "outcome": verdict.outcome.value,
        "back_s": verdict.back_s,
        "loss_s": verdict.loss_s,
        "fatal_nodes": list(verdict.fatal_nodes),
        "sentence": verdict.sentence,
        "exceptions": [caveat_row(one) for one in verdict.exceptions],
    }


def caveat_row(caveat: Caveat) -> dict[str, object]:
    """Return an exception for programs."""
    return {
        "code": caveat.code.value,
        "sentence": caveat.sentence,
        "help": caveat.help,
        "services": list(caveat.services),
        "is_fatal": caveat.is_fatal,
    }
