"""Find a row by the beginning of its id, and suggest names that resemble an unknown one."""

from collections.abc import Iterable
lazy from difflib import get_close_matches

from meshswarm.errors import Conflict, NotFound
from meshswarm.ids import TaskId
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.task import Task

MIN_ID_LENGTH = 5
"""Shorter words, such as `db` or the number of a slot, often begin some id by chance."""

SURE_ID_LENGTH = 4
"""Commands that act need this many characters of an id. A name matches one id in a million."""


def meant(text: str, names: Iterable[str], listing: str) -> str:
    """Return a hint with the names that resemble the unknown one, if there are any."""
    known = sorted(names)
    near = [name for name in known if name.endswith(f"_{text}")][:3]
    near = near or get_close_matches(text, known, n=3, cutoff=0.75)
    if not near:  # two swapped letters of three give a likeness of 2/3
        short = get_close_matches(text, {name.partition("_")[2] for name in known}, 1, 0.66)
        near = [name for name in known if name.partition("_")[2] in short][:3]
    return f"did you mean {' or '.join(near)}? {listing}" if near and text else listing


def no_stack(name: str, known: Iterable[str]) -> NotFound:
    """Return the error for an unknown stack."""
    return NotFound(f"there is no stack {name!r}", hint=meant(name, known, "meshswarm stack ls"))


def is_node_name(text: str, members: Iterable[Member]) -> bool:
    """Return whether a node has or had this name, which is then no beginning of an id."""
    return any(member.name == text and member.role is not MemberRole.CLIENT for member in members)


def task_by_id(target: str, tasks: Iterable[Task]) -> TaskId:
    """Return the task that `ID` or `SERVICE.SLOT.ID` means. Raises like `by_prefix`."""
    if "." in (without_node := target.partition("@")[0]):  # as `logs` prints it
        target = without_node
    _, dot, last = target.rpartition(".")
    if dot and len(last) < MIN_ID_LENGTH:  # it may be the slot of a mistyped service
        tasks = (task for task in tasks if f"_{target}" in f"_{task.name}")
    return by_prefix(last, (task.id for task in tasks), "task", "meshswarm ps SERVICE")


def may_be_chance(text: str, key: str) -> bool:
    """Return whether `text` begins the id, but may as well be a mistyped or removed name."""
    return 0 < len(text) < SURE_ID_LENGTH and key.startswith(text) and key != text


def too_short(text: str) -> str:
    """Return the hint for a text of which `may_be_chance` is true."""
    return f"if {text!r} is the beginning of an id, type at least {SURE_ID_LENGTH} characters"


def by_prefix[Id: str](
    text: str, table: Iterable[Id], noun: str, hint: str, *, to_act: bool = False
) -> Id:
    """Return the only id that begins with `text`. Raises `Conflict` or `NotFound`.

    Set `to_act` for anything but showing the object: then no match counts that `may_be_chance`.
    """
    found = sorted(key for key in table if text and key.startswith(text))
    if to_act and found and may_be_chance(text, found[0]):
        found, hint = [], f"{too_short(text)}; {hint}"
    if len(found) == 1:
        return found[0]
    if found:
        raise Conflict(
            f"{len(found)} {noun}s have ids that begin with {text!r}: {', '.join(found[:5])}",
            hint="type more of the id",
        )
    raise NotFound(f"there is no {noun} {text!r}", hint=hint)
