"""Values and their bytes: what reading them costs other threads."""

import attrs

from meshswarm.formats import codec
from tests.support.effort import effort_of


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
