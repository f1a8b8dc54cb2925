"""Define the outcome of a command, and the sessions that make repeating a command harmless."""

from collections.abc import Sequence
from itertools import chain

from attrs import Factory, astuple, field, frozen

from meshswarm.errors import MeshswarmError, from_wire
from meshswarm.formats import codec
from meshswarm.formats.codec import Undecodable
from meshswarm.formats.making import maker
from meshswarm.ids import ClientId, Index

_FOUR_ITEMS = codec.array_head(4)

Effects = tuple[tuple[str, str], ...]
"""Pairs of an object's name and what happened to it."""


@frozen(kw_only=True)
class Refusal:
    """An error as a value that can be stored, with the fields that `errors.to_wire` lists."""

    code: str
    message: str
    where: str | None = None
    hint: str | None = None
    details: tuple[str, ...] = ()


@frozen(kw_only=True, weakref_slot=False)
class Outcome:
    """The result of one command. Every node computes the same outcome."""

    index: Index
    refusal: Refusal | None = None
    """Why the command was refused; None if it was carried out."""
    effects: tuple[tuple[str, str], ...] = ()
    """The changes, for users: (object, "created" | "updated" | "unchanged" | "removed" | ...)."""
    parts: tuple[Outcome, ...] = ()
    """The outcomes of a group's commands. They have the same index, and no parts of their own."""

    def to_plain(self) -> list[object]:
        """Return the outcome as plain values for the mesh. `outcome_of` reads them."""
        return [self.index, *_plain_of(self), _plain_parts(self.parts)]

    def encoded(self) -> codec.Encoded:
        """Return the outcome as bytes. Clients mostly wait for a single successful command, so that
        case has a faster way."""
        if self.refusal is not None or self.parts:
            return codec.Encoded(codec.dumps_in_order(self.to_plain()))
        texts = list(chain.from_iterable(self.effects))
        effects = (codec.array_head(len(texts)), *map(codec.text, texts))
        start = (_FOUR_ITEMS, codec.number(self.index), codec.NONE)
        return codec.Encoded(b"".join((*start, *effects, codec.NO_ITEMS)))

    @staticmethod
    def done(index: Index, effects: tuple[tuple[str, str], ...]) -> Outcome:
        """Return the outcome of a command that was carried out. Faster than calling the class."""
        return _outcome(index, None, effects, ())

    @staticmethod
    def refused(index: Index, error: MeshswarmError) -> Outcome:
        """Return the outcome of a command that was refused."""
        refusal = Refusal(
            code=error.code,
            message=error.message,
            where=error.where,
            hint=error.hint,
            details=error.details,
        )
        return Outcome(index=index, refusal=refusal)

    @property
    def error(self) -> MeshswarmError | None:
        """The error with which the command was refused; None if it was carried out."""
        return None if self.refusal is None else from_wire(list(astuple(self.refusal)))


_outcome = maker(Outcome)
"""Creates an outcome from index, refusal, effects and parts."""


def _plain_of(outcome: Outcome) -> tuple[object, list[object]]:
    """Return the refusal and the effects, flattened: object, effect, object, effect, ..."""
    refusal = None if outcome.refusal is None else list(astuple(outcome.refusal))
    return refusal, list(chain.from_iterable(outcome.effects))


def _plain_parts(parts: Sequence[Outcome]) -> list[object]:
    """Return the parts of a group by columns, since there may be thousands.

    These are the number of effects of each part, the effects of all parts, and the refusals by
    position.
    """
    if not parts:
        return []
    refused = {place: _plain_of(part)[0] for place, part in enumerate(parts) if part.refusal}
    effects = [part.effects for part in parts]
    flat = list(chain.from_iterable(chain.from_iterable(effects)))
    return [list(map(len, effects)), flat, refused]


def outcome_of(plain: object) -> Outcome:
    """Return the outcome that `Outcome.to_plain` wrote. Raises `Undecodable`."""
    match plain:
        case [int() as number, None | list() as refusal, list() as effects, list() as parts] if (
            type(number) is int
        ):
            index = Index(number)
        case _:
            raise Undecodable(f"not an outcome: {plain!r:.100}")
    try:
        return Outcome(
            index=index,
            refusal=None if refusal is None else _refusal_of(*refusal),
            effects=tuple(_pairs(effects)),
            parts=_parts_of(index, *parts) if parts else (),
        )
    except (TypeError, ValueError) as error:
        raise Undecodable(f"not an outcome: {plain!r:.100}") from error


def _parts_of(
    index: Index, lengths: object, effects: object, refused: object
) -> tuple[Outcome, ...]:
    if not isinstance(lengths, list) or not isinstance(refused, dict):
        raise TypeError("parts are lengths, effects and refusals")
    pairs, at = _pairs(effects), 0
    parts: list[Outcome] = []
    for place, length in enumerate(lengths):
        refusal = _refusal_of(*refused[place]) if place in refused else None
        parts.append(_outcome(index, refusal, tuple(pairs[at : at + _whole(length)]), ()))
        at += max(0, length)
    if at != len(pairs):
        raise ValueError(f"{len(pairs)} effects, parts with {at}")
    return tuple(parts)


def _pairs(effects: object) -> list[tuple[str, str]]:
    """Return the pairs of object and effect."""
    if not isinstance(effects, list) or not set(map(type, effects)) <= {str}:
        raise TypeError(f"not effects: {effects!r:.100}")
    return list(zip(effects[::2], effects[1::2], strict=True))


def _refusal_of(
    code: object, message: object, where: object, hint: object, details: object
) -> Refusal:
    if not isinstance(details, list):
        raise TypeError(f"not a list of details: {details!r:.100}")
    return Refusal(
        code=_text(code),
        message=_text(message),
        where=None if where is None else _text(where),
        hint=None if hint is None else _text(hint),
        details=tuple(_text(detail) for detail in details),
    )


def _whole(value: object) -> int:
    if type(value) is not int:
        raise TypeError(f"not a whole number: {value!r:.100}")
    return value


def _text(value: object) -> str:
    if type(value) is not str:
        raise TypeError(f"not a text: {value!r:.100}")
    return value


MAX_ANSWERS = 1_024
"""How many unacknowledged answers a client may have. Then its requests are refused."""

MAX_CLIENTS = 10_000
"""How many clients are remembered. Above that, those unused for the longest time are forgotten."""


@frozen(kw_only=True, weakref_slot=False)
class ClientSession:
    """What the cluster remembers of one client's requests (thesis section 6.3)."""

    id: ClientId
    acknowledged: int = 0
    answers: dict[int, Outcome] = field(default=Factory(dict))
    """Outcomes by sequence. All sequences are larger than `acknowledged`."""
    used_at: Index = Index(0)

    def with_answer(self, sequence: int, acknowledged: int, outcome: Outcome) -> ClientSession:
        """Return the session with one more answer, and without those that the client has
        received."""
        acknowledged = max(acknowledged, self.acknowledged)
        answers = {s: o for s, o in self.answers.items() if s > acknowledged}
        answers[sequence] = outcome
        return _session(self.id, acknowledged, answers, outcome.index)


_session = maker(ClientSession)
"""Creates a session from id, acknowledged, answers and used_at."""
