"""Check whether a recorded history of operations is linearizable.

It is if each operation can have taken effect at one instant between its call and its answer, so
that all answers are right (Herlihy and Wing 1990). `check` searches for such an order. It uses the
search of Wing and Gong (1993) and remembers failed attempts, as Lowe (2017) does. Each key is
searched on its own, because a history is linearizable if the history of each key is.

A `Model` says what a key stores and how operations change it. This module does not depend on the
simulator: any recorded history will do.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence

from attrs import frozen

State = Hashable
"""The value of one key."""

MAX_STEPS = 2_000_000
"""After this many steps the search for one key gives up."""


@frozen(kw_only=True)
class Operation:
    """One call of one client, and its result.

    Leave out calls that surely had no effect, and reads without an answer: they say nothing. All
    times must come from one clock. Operations with equal times count as overlapping.
    """

    client: str
    key: str
    kind: str
    """The name of the operation in the model."""
    value: Hashable = None
    """The argument of the operation."""
    result: Hashable = None
    """The answer that the client got."""
    invoked: float
    returned: float | None
    """When the answer came. None if there was none: the operation took effect at any time after its
    call, or never."""


@frozen(kw_only=True)
class Model:
    """How one key behaves.

    `apply` returns the state after an operation and the right answer to it.
    """

    initial: State
    apply: Callable[[State, Operation], tuple[State, Hashable]]


@frozen(kw_only=True)
class Finding:
    """Why a history was not accepted."""

    key: str
    is_undecided: bool
    """Whether the search gave up, so that the history may be linearizable or not."""
    order: tuple[Operation, ...]
    """The longest valid order that was found."""
    state: State
    """The value of the key after these operations."""
    unexplained: tuple[Operation, ...]
    """The operations of which one would have to be next, but none can be."""

    def describe(self) -> str:
        """Return a few lines for a reader, with the last operations of the order."""
        verdict = f"`{self.key}` is not linearizable"
        if self.is_undecided:
            verdict = f"whether `{self.key}` is linearizable was not found out"
        lines = [f"{verdict}: {len(self.order)} operations can be explained, ending with"]
        lines += [f"  {_describe(operation)}" for operation in self.order[-5:]]
        lines.append(f"it then holds {self.state!r}, and none of these can be next:")
        lines += [f"  {_describe(operation)}" for operation in self.unexplained]
        return "\n".join(lines)


def check(
    operations: Iterable[Operation], model: Model, max_steps: int = MAX_STEPS
) -> Finding | None:
    """Return what contradicts linearizability for the first such key; None if the history is
    linearizable."""
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        by_key[operation.key].append(operation)
    for key in sorted(by_key):
        finding = _Search(key, by_key[key], model).run(max_steps)
        if finding is not None:
            return finding
    return None


def _register(state: State, operation: Operation) -> tuple[State, Hashable]:
    match operation.kind, operation.value:
        case "read", None:
            return state, state
        case "write", value:
            return value, None
        case "compare_and_set", (expected, value):
            return (value, True) if state == expected else (state, False)
        case kind, value:
            raise ValueError(f"a register does not know {kind!r} of {value!r}")


REGISTER = Model(initial=None, apply=_register)
"""A register with one value. `read` returns it, `write` replaces it and returns None.
`compare_and_set` of (expected, new) returns whether it replaced the value."""


def _describe(operation: Operation) -> str:
    until = "?" if operation.returned is None else f"{operation.returned:g}"
    result = "" if operation.returned is None else f" -> {operation.result!r}"
    what = operation.kind if operation.value is None else f"{operation.kind} {operation.value!r}"
    return f"{operation.invoked:g}..{until} {operation.client}: {what}{result}"


@frozen
class _Place:
    """A point in the search: the operations that have taken effect so far, and the state after
    them.

    Operations with an answer are numbered in the order of their calls. All of them before `first`
    have taken effect, and of the later ones those whose bit is set in `ahead`. `guessed` has a bit
    for each operation without an answer that is assumed to have taken effect.
    """

    first: int
    ahead: int
    guessed: int
    state: State


_Step = tuple[_Place, tuple[Operation, ...]]
"""The next place, and the operations that lead to it: some without an answer, then one with an
answer."""


@frozen
class _Node:
    """A place on the current path, and the steps from it that are still to be tried."""

    place: _Place
    taken: tuple[Operation, ...]
    choices: Iterator[_Step]


class _Search:
    """A depth-first search through the possible orders of one key's operations."""

    def __init__(self, key: str, operations: Sequence[Operation], model: Model) -> None:
        self._key, self._model = key, model
        in_order = sorted(operations, key=lambda operation: operation.invoked)
        self._known = [operation for operation in in_order if operation.returned is not None]
        self._unknown = [operation for operation in in_order if operation.returned is None]
        self._tried: defaultdict[tuple[int, int, State], list[int]] = defaultdict(list)
        """For each place without its guesses: the sets of guesses with which it was tried."""
        self._way: list[_Node] = []
        self._longest: tuple[int, tuple[Operation, ...], _Place] | None = None

    def run(self, max_steps: int) -> Finding | None:
        """Search for an order that explains all answers. Return None if there is one."""
        self._enter(_Place(0, 0, 0, self._model.initial), ())
        for _ in range(max_steps):
            if self._way[-1].place.first == len(self._known):
                return None
            step = next(self._way[-1].choices, None)
            if step is not None:
                if not self._is_hopeless(step[0]):
                    self._enter(*step)
                continue
            self._remember()
            self._way.pop()
            if not self._way:
                return self._finding(is_undecided=False)
        self._remember()
        return self._finding(is_undecided=True)

    def _enter(self, place: _Place, taken: tuple[Operation, ...]) -> None:
        self._way.append(_Node(place, taken, self._choices(place)))

    def _remember(self) -> None:
        """Save the current path before leaving it, if it is the longest so far."""
        place = self._way[-1].place
        explained = place.first + place.ahead.bit_count()
        if self._longest is None or explained > self._longest[0]:
            order = tuple(operation for node in self._way for operation in node.taken)
            self._longest = (explained, order, place)

    def _is_hopeless(self, place: _Place) -> bool:
        """Return whether this place was already tried with the same guesses, or with some of them.

        Fewer guesses leave more operations to use, so such an attempt covers this one. If not, this
        place is saved as tried.
        """
        tried = self._tried[place.first, place.ahead, place.state]
        return not _is_news(tried, place.guessed)

    def _choices(self, place: _Place) -> Iterator[_Step]:
        """Yield the possible next steps, those with the fewest guesses first."""
        candidates, deadline = self._candidates(place)
        for state, guessed, guesses in self._states(place, deadline):
            for number in candidates:
                operation = self._known[number]
                after, result = self._model.apply(state, operation)
                if result == operation.result:
                    yield self._after(place, number, guessed, after), (*guesses, operation)

    def _states(
        self, place: _Place, deadline: float
    ) -> Iterator[tuple[State, int, tuple[Operation, ...]]]:
        """Yield the states that can be reached with guesses alone, each with the smallest sets of
        guesses."""
        reached: defaultdict[State, list[int]] = defaultdict(list)
        reached[place.state].append(place.guessed)
        waiting = deque([(place.state, place.guessed, tuple[Operation, ...]())])
        while waiting:
            state, guessed, guesses = waiting.popleft()
            yield state, guessed, guesses
            for number, operation in enumerate(self._unknown):
                if operation.invoked > deadline:
                    break
                if not guessed >> number & 1:
                    after, _ = self._model.apply(state, operation)
                    if _is_news(reached[after], guessed | 1 << number):
                        waiting.append((after, guessed | 1 << number, (*guesses, operation)))

    def _candidates(self, place: _Place) -> tuple[list[int], float]:
        """Return the answered operations of which one must be next, and the latest time at which it
        took effect.

        An operation can't come before another one that was answered before its call.
        """
        deadline, open_ones = float("inf"), list[int]()
        for number in range(place.first, len(self._known)):
            operation = self._known[number]
            if operation.invoked > deadline:
                break
            if not place.ahead >> (number - place.first) & 1:
                assert operation.returned is not None
                open_ones.append(number)
                deadline = min(deadline, operation.returned)
        return [other for other in open_ones if self._known[other].invoked <= deadline], deadline

    def _after(self, place: _Place, number: int, guessed: int, state: State) -> _Place:
        ahead, first = place.ahead | 1 << (number - place.first), place.first
        while ahead & 1:
            ahead, first = ahead >> 1, first + 1
        return _Place(first, ahead, guessed, state)

    def _finding(self, *, is_undecided: bool) -> Finding:
        assert self._longest is not None, "a search that never began"
        _, order, place = self._longest
        candidates, _ = self._candidates(place)
        return Finding(
            key=self._key,
            is_undecided=is_undecided,
            order=order,
            state=place.state,
            unexplained=tuple(self._known[number] for number in candidates),
        )


def _is_news(known: list[int], guesses: int) -> bool:
    """Return whether no subset of these guesses is known yet.

    If so, save them in place of their supersets.
    """
    if any(fewer & guesses == fewer for fewer in known):
        return False
    known[:] = [more for more in known if more & guesses != guesses]
    known.append(guesses)
    return True
