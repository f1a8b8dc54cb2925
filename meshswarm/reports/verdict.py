"""Define a stack's verdict: whether it survives the loss of any one server, and at what cost."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum

from attrs import frozen

from meshswarm.formats.wording import listed, plain_line, seconds

MOST_NAMED, MOST_STACKS = 3, 10


class Survival(Enum):
    """The answer of a verdict, from the best to the worst."""

    SURVIVES = "survives"
    ONCE_IN_SYNC = "once_in_sync"
    """The stack will survive once the copies that are under way are in sync."""
    UNKNOWN = "unknown"
    """The forecasts did not finish, as in a very large cluster."""
    IN_PART = "in_part"
    """A service stays down or starts empty, and the others come back."""
    FAILS = "fails"


class Gap(Enum):
    """The code of an exception."""

    ONE_SERVER = "one_server"
    NO_MAJORITY = "no_majority"
    NO_STANDBY = "no_standby"
    NO_COPY = "no_copy"
    COPY_BEHIND = "copy_behind"
    UNCONVERTED = "unconverted"
    CANNOT_START = "cannot_start"
    STAYS_DOWN = "stays_down"
    NOT_RUNNING = "not_running"
    FEWER_REPLICAS = "fewer_replicas"
    EXEMPT = "exempt"
    STARTS_EMPTY = "starts_empty"
    IN_MEMORY = "in_memory"
    FIXED_ADDRESS = "fixed_address"
    CACHED_ADDRESS = "cached_address"


_PARTIAL = (Gap.EXEMPT, Gap.STARTS_EMPTY)
COSTS_DATA = (Gap.IN_MEMORY, Gap.STARTS_EMPTY)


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
    outcome: Survival
    back_s: int | None = None
    """The longest outage, without the programs' own start; None unless the stack comes back."""
    loss_s: int | None = None
    """The most seconds of writes that a copy lacks; None unless the stack comes back."""
    is_mirrored: bool = False
    """Whether a mirror copies some of the data. It promises only the synced writes."""
    fatal_nodes: tuple[str, ...] = ()
    exceptions: tuple[Caveat, ...] = ()

    @property
    def survives(self) -> bool:
        """Return whether the stack would come back if a server lost its power now."""
        return self.outcome is Survival.SURVIVES

    @property
    def is_partial(self) -> bool:
        """Return whether a service would stay down, or would start without its data."""
        return any(caveat.code in _PARTIAL for caveat in self.exceptions)

    @property
    def sentence(self) -> str:
        """Return the verdict without its exceptions."""
        return self._about([self.stack])

    def _about(self, stacks: Sequence[str]) -> str:
        who = listed(stacks, most=MOST_STACKS)
        has, does, s = ("have", "do", "") if stacks[1:] else ("has", "does", "s")
        if self.outcome is Survival.UNKNOWN:
            instead = "try `meshswarm simulate --kill NODE`"
            return f"{who} {has} no verdict, since the forecasts did not finish; {instead}"
        if self.outcome is Survival.FAILS:
            where = listed(self.fatal_nodes, " or ", most=MOST_NAMED) or "a server"
            return f"{who} {does} not survive the loss of {where}"
        if self.is_partial:
            return f"{who} {does} not fully survive the loss of a server"
        said = f"the loss of any one server: {self._cost}"
        if self.survives:
            return f"{who} survive{s} {said}"
        whose = "their standby copies are" if stacks[1:] else "its standby copy is"
        return f"once {whose} in sync, {who} will survive {said}"

    @property
    def _cost(self) -> str:
        back = "it keeps running"
        if self.back_s:
            back = f"back in about {seconds(self.back_s)} plus startup time"
        if self.loss_s:
            return f"{back}, and up to {seconds(self.loss_s)} of writes are lost"
        if self.is_mirrored:
            return f"{back}, and no synced write is lost"
        may_lose = any(caveat.code in COSTS_DATA for caveat in self.exceptions)
        return back if may_lose else f"{back}, and no writes are lost"

    def lines(self, stacks: Sequence[str] = ()) -> Iterator[str]:
        """Yield the sentence, and a line for each exception. `stacks` share this verdict."""
        yield self._about(stacks or [self.stack])
        is_back = self.back_s is not None
        for caveat in self.exceptions:
            is_reason = caveat.is_fatal or (is_back and caveat.code in _PARTIAL)
            word = (
                "because" if is_reason else "except" if is_back and not self.is_partial else "also"
            )
            yield f"  {word}: {plain_line(str(caveat))}"
        if self.outcome is Survival.IN_PART and self.back_s:
            yield f"  otherwise: {self._cost}"


def verdict_lines(verdicts: Iterable[Verdict]) -> Iterator[str]:
    """Yield each verdict once, for all stacks that have it. The worst comes first."""
    alike: dict[tuple[str, ...], list[Verdict]] = {}
    for verdict in sorted(verdicts, key=lambda x: -list(Survival).index(x.outcome)):
        alike.setdefault(tuple(verdict.lines(["?"])), []).append(verdict)
    for some in alike.values():
        yield from some[0].lines([verdict.stack for verdict in some])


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
        "exceptions": [caveat_row(caveat) for caveat in verdict.exceptions],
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
