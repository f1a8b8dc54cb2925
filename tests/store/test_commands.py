"""Commands are read as they were written, also by version 0.1."""

from itertools import groupby

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshswarm.formats import codec
from meshswarm.formats.codec import Undecodable
from meshswarm.store.commands import (
    Batch,
    Group,
    PutConfig,
    Simple,
    decode_command,
    encode_command,
    group_of,
)
from tests.support.commands import simple

alike = st.lists(simple, max_size=12).map(
    lambda some: tuple(sorted(some, key=lambda command: type(command).__name__))
)


@given(alike)
def test_commands_are_read_as_they_were_written(commands: tuple[Simple, ...]) -> None:
    for whole in (Batch(commands=commands, cause="x"), Group(commands=commands)):
        assert whole == decode_command(encode_command(whole))
        assert whole == decode_command(codec.encode(whole, Simple | Batch | Group))


@given(alike)
def test_encoded_commands_are_grouped_as_they_are(commands: tuple[Simple, ...]) -> None:
    encoded = group_of([encode_command(command) for command in commands])
    assert Group(commands=commands) == decode_command(encoded)


@given(alike)
def test_runs_in_logs_of_version_0_1_are_read(commands: tuple[Simple, ...]) -> None:
    runs: list[object] = []
    for name, some in groupby(commands, lambda command: type(command).__name__):
        maps = [codec.unstructure(command, type(command)) for command in some]
        if len({tuple(pair) for pair in maps}) == 1:  # the same attributes have a value
            runs.append([name, {field: [pair[field] for pair in maps] for field in maps[0]}])
        else:
            runs += [pair | {"$": name} for pair in maps]
    logged = codec.dumps({"$": "Batch", "commands": runs})
    assert Batch(commands=commands) == decode_command(logged)


def test_a_batch_of_version_0_1_is_read() -> None:
    columns = {"name": ["a", "b"], "data": [b"1", b"2"]}
    logged = codec.dumps({"$": "Batch", "commands": [["PutConfig", columns]]})
    puts = PutConfig(name="a", data=b"1"), PutConfig(name="b", data=b"2")
    assert Batch(commands=puts) == decode_command(logged)


@pytest.mark.parametrize(
    "run",
    [
        [],
        ["PutConfig"],
        ["PutConfig", {}],
        ["PutConfig", {"name": []}],
        ["PutConfig", {"name": ["a"]}],
        ["PutConfig", {"name": ["a"], "data": []}],
        ["PutConfig", {"name": ["a"], "data": [b"", b""]}],
        ["PutConfig", {"name": ["a"], "data": ["text"]}],
        ["PutConfig", {"name": [1], "data": [b""]}],
        ["PutConfig", {"name": "a", "data": b"1"}],
        ["PutConfig", {"name": ["a"], "data": [b""], "labels": [7]}],
        ["PutConfig", {"name": ["a"], "data": [b""], "colour": ["red"]}],
        ["PutConfig", {"name": ["a"], "data": [b""]}, 1],
        ["PutConfig", {"name": ["a"], "data": [b""], "$": ["PutConfig"]}],
        ["PutConfig", [["a"], [b""]]],
        ["PutConfig", 7],
        ["Nonsense", {"name": ["a"]}],
        [7, {"name": ["a"]}],
        [["PutConfig"], {"name": ["a"]}],
        ["Batch", {"commands": [[], []]}],
    ],
)
def test_what_is_no_run_is_refused(run: list[object]) -> None:
    with pytest.raises(Undecodable):
        decode_command(codec.dumps({"$": "Batch", "commands": [run]}))


@pytest.mark.parametrize("commands", [7, {"name": "a"}, "PutConfig", b"PutConfig"])
def test_what_is_no_list_of_commands_is_refused(commands: object) -> None:
    with pytest.raises(Undecodable):
        decode_command(codec.dumps({"$": "Batch", "commands": commands}))


@pytest.mark.parametrize(
    "plain",
    [
        {},
        {"name": "a"},
        {"name": 1, "data": b""},
        {"name": "a", "data": "text"},
        {"name": "a", "data": b"", "more": 1},
        {"name": "a", "data": b"", "labels": 1},
        {"name": "a", "data": b"", "version": "one"},
    ],
    ids=str,
)
def test_a_command_with_wrong_attributes_is_refused(plain: dict[str, object]) -> None:
    data = codec.dumps({**plain, codec.TAG: "PutConfig"})
    with pytest.raises(Undecodable):
        decode_command(data)
