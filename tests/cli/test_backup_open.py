"""Which words of `backup open` are its own, and which belong to the program."""

from unittest.mock import AsyncMock, Mock

import pytest

from meshswarm.cli.backup import backup_commands
from meshswarm.cli.main import main
from meshswarm.errors import NotFound
from tests.support.fake_cluster import FakeClient, cluster_of

COPY = "snapshot-k3f9xq"


@pytest.mark.parametrize(
    ("line", "at", "no_start", "program"),
    [
        (f"db {COPY} --no-start", COPY, True, ""),
        (f"db --no-start {COPY}", COPY, True, ""),
        (f"db {COPY} -u root --no-start ls -l", COPY, True, "ls -l"),
        (f"db {COPY} --no-start -- ls -- -l", COPY, True, "ls -- -l"),
        (f"db {COPY} psql -t -c x --no-start", COPY, False, "psql -t -c x --no-start"),
        (f"db -- {COPY} psql -t", COPY, False, "psql -t"),
        ("db psql -t", None, False, "psql -t"),
        ("db --at 1h file-check -t", "1h", False, "file-check -t"),
    ],
)
def test_options_count_until_the_program_begins(monkeypatch, line, at, no_start, program):
    request, chosen = Mock(), AsyncMock(return_value=(None, None))
    plan = Mock(side_effect=NotFound("no copy"))
    monkeypatch.setattr(backup_commands.execute, "command_request", request)
    monkeypatch.setattr(backup_commands, "chosen", chosen)
    monkeypatch.setattr(backup_commands, "plan_open", plan)

    assert 5 == main(["backup", "open", *line.split()], FakeClient(cluster_of("a")).connect)

    assert (at, no_start) == (chosen.call_args.args[1].at, plan.call_args.kwargs["is_idle"])
    assert (tuple(program.split()) or backup_commands.SHELL) == request.call_args.args[0]


@pytest.mark.parametrize(
    ("words", "said"), [("--at 1h", "does not go with the copy"), ("--nostart", "No such option")]
)
def test_a_wrong_option_after_the_copy_opens_nothing(capsys, words, said):
    line = ["backup", "open", "db", COPY, *words.split()]
    assert 2 == main(line, FakeClient(cluster_of("a")).connect)
    assert said in capsys.readouterr().err
