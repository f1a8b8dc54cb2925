"""Values and their bytes: their stored names, and what reading them costs other threads."""

from collections.abc import Sequence

import attrs
import pytest

from meshswarm.formats import codec
from meshswarm.reports.plain import plain, without_defaults
from meshswarm.store.command_lists import register_sequence
from tests.support.effort import effort_of


@codec.stored_as("Released", primary="owner", candidate="heir")
@attrs.frozen(kw_only=True)
class Renamed:
    primary: str
    epoch: int = 1
    candidate: str = ""


@attrs.frozen
class Other:
    pass


codec.register_union(Renamed | Other)
register_sequence(Renamed | Other, {})


def test_a_renamed_class_is_stored_under_its_released_names():
    value = Renamed(primary="a", epoch=2)
    released = codec.dumps_in_order({"owner": "a", "epoch": 2, codec.TAG: "Released"})
    assert released == codec.dumps_in_order(codec.unstructure(value, Renamed | Other))
    assert value == codec.decode(released, Renamed | Other)


def test_only_the_stored_name_of_an_attribute_is_read():
    found = {"owner": "a", "candidate": "b"}
    with pytest.raises(codec.Undecodable, match="not a Released"):
        codec.structure(found, Renamed)
    assert Renamed(primary="a") == codec.structure(found, Renamed, lenient=True)


def test_a_list_of_renamed_commands_has_their_released_names():
    commands = (Renamed(primary="a"), Renamed(primary="b"), Other(), Renamed(primary="c"))
    released = [
        ["Released", {"owner": ["a", "b"]}],
        {codec.TAG: "Other"},
        {codec.TAG: "Released", "owner": "c"},
    ]
    assert released == codec.unstructure(commands, Sequence[Renamed | Other])
    assert commands == codec.structure(released, Sequence[Renamed | Other])


def test_json_and_programs_have_the_released_names():
    value = Renamed(primary="a")
    assert {"owner": "a", "epoch": 1, "heir": ""} == plain(value)
    assert {"owner": "a"} == without_defaults(value)
    assert "a" == value.owner


def test_other_threads_get_their_turn_while_much_is_read() -> None:
    """Python changes threads only where Python code runs, and never within the library's."""
    rows: list[object] = [{"number": number} for number in range(20_000)]
    data = codec.dumps(rows)
    assert rows == codec.loads(data)
    assert effort_of(lambda: codec.loads(data)) >= len(rows)


def test_the_code_for_a_class_is_generated_once() -> None:
    """cattrs forgets its code whenever it meets a new kind of collection."""
    known = attrs.make_class("Known", {"number": attrs.field(type=int)}, frozen=True)
    new = attrs.make_class("New", {"all": attrs.field(type=dict[str, known])}, frozen=True)

    def there_and_back() -> None:
        assert known(1) == codec.structure(codec.unstructure(known(1)), known)

    there_and_back()
    usual = effort_of(there_and_back)
    codec.structure(codec.unstructure(new({})), new)
    assert usual == effort_of(there_and_back)
