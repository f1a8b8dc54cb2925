"""The command tree as a whole: help, start-up weight, which cluster is meant, completion."""

import asyncio
import io
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.main import get_command

from meshswarm.cli.contexts.connection import connect, say_which
from meshswarm.cli.main import app, main
from meshswarm.cli.suggestions import ADVICE, OF_OTHERS
from meshswarm.cli.terminal.complete import complete_node, complete_service, complete_task
from meshswarm.cli.terminal.options import Format, Options
from meshswarm.cli.terminal.output import show_document
from meshswarm.contexts.files import current, dev_record
from meshswarm.dev.layout import Layout, forget, record
from meshswarm.errors import NotFound, Unavailable
from meshswarm.model.task import TaskState
from tests.support.fake_cluster import FakeClient, cluster_of, stack, with_stack, with_task

CONFIG = Path(__file__).parents[2] / "config"
HEAVY = ("asyncio", "zmq", "docker", "cattrs", "yaml", "rich")


ROOT_COMMAND = get_command(app)
"""Shared by the tests, since it keeps each command that it has made."""


def commands() -> Iterator[tuple[str, str]]:
    """(path, help) of every command that does something."""
    waiting = [("meshswarm", ROOT_COMMAND)]
    while waiting:
        path, command = waiting.pop()
        below = getattr(command, "commands", {})
        waiting += [(f"{path} {name}", child) for name, child in below.items()]
        if not below or path == "meshswarm dev":
            yield path, command.help or ""


@pytest.mark.parametrize(("path", "text"), sorted(commands()))
def test_every_command_shows_an_example_of_itself(path: str, text: str) -> None:
    path = path.replace(" stats", " top")  # the same command
    assert f"`{path}" in text.partition("Example: ")[2]


def groups() -> list[str]:
    """The paths of all groups of commands, without `meshswarm`; "" for the root."""
    return sorted({path.rpartition(" ")[0].partition(" ")[2] for path, _ in commands()})


@pytest.mark.parametrize("path", groups())
def test_no_description_in_a_list_of_commands_is_cut_off(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    """The first sentence of each description fits beside the name in a terminal of 80 columns."""
    monkeypatch.setenv("COLUMNS", "80")
    assert main([*path.split(), "--help"]) == 0
    text = capsys.readouterr().out.partition("\nCommands:\n" if path else "\nEvery day:\n")[2]
    listed = [line for line in text.partition("\nOptions:")[0].splitlines() if line[:1] == " "]
    assert listed
    assert [] == [line for line in listed if not line.endswith(".") or line.endswith("...")]


def parameters() -> Iterator[tuple[str, str]]:
    """(path and name, help) of every argument and option that is shown."""
    waiting: list[tuple[str, Any]] = [("meshswarm", get_command(app))]
    while waiting:
        path, command = waiting.pop()
        below = getattr(command, "commands", {})
        waiting += [(f"{path} {name}", child) for name, child in below.items()]
        shown = [param for param in command.params if not getattr(param, "hidden", command.hidden)]
        yield from ((f"{path} {parameter.name}", parameter.help or "") for parameter in shown)


def test_the_help_of_every_option_is_a_sentence() -> None:
    texts = dict(parameters())
    assert len(texts) > 300
    assert [] == [
        name
        for name, text in texts.items()
        if not re.match(r"[A-Z`0-9].*\.$|[a-z]+\.\w+ explains .*\.$", text, re.DOTALL)
    ]


def test_help_loads_nothing_heavy() -> None:
    program = (
        "import sys; from meshswarm.cli.main import main; main(['--help']);"
        f"print([name for name in {HEAVY!r} if name in sys.modules], file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stderr == "[]\n"


@pytest.mark.parametrize("asked", ["version", "--version"])
def test_version(asked: str, capsys: pytest.CaptureFixture[str]) -> None:
    from meshswarm import __version__

    assert main([asked]) == 0
    assert capsys.readouterr().out == f"{__version__}\n"


def test_which_cluster_is_meant(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The named one, else this host's dev cluster, else the user's."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with pytest.raises(NotFound) as refused:
        current()
    assert "meshswarm dev" in (refused.value.hint or "")
    users = tmp_path / "config" / "meshswarm" / "client.toml"
    users.parent.mkdir(parents=True)
    users.touch()
    assert current().file == users
    dev = tmp_path / "dev" / "client.toml"
    dev_record().parent.mkdir(parents=True)
    dev_record().write_text(f"{dev}\n")
    assert current().file == users, "the recorded dev cluster is gone"
    dev.parent.mkdir()
    dev.touch()
    assert current().file == users, "the dev cluster is stopped"
    users.unlink()
    assert current().file == dev


def test_the_cluster_is_named_where_another_one_may_be_meant(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    layouts = [Layout(tmp_path / name) for name in ("first", "second")]
    for layout in layouts:
        layout.root.mkdir()
        layout.client.touch()
        record(layout)
    first, second = (layout.client for layout in layouts)
    say_which(current())
    named = "using the cluster of {}; `--context PATH` names another\n"
    assert capsys.readouterr() == ("", named.format(second))
    forget(layouts[1])
    say_which(current())
    assert capsys.readouterr() == ("", named.format(first)), "the one that was used has ended"
    record(layouts[0])
    say_which(current())
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_text_that_the_terminal_cannot_encode_is_replaced(
    encoding: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for name in ("stdout", "stderr"):
        monkeypatch.setattr(sys, name, io.TextIOWrapper(io.BytesIO(), encoding=encoding))
    out = tmp_path / "Œ"
    assert main(["config", "init", "--node", "n1=10.0.0.1:4747", "--out", str(out)]) == 0
    assert isinstance(sys.stdout, io.TextIOWrapper)
    show_document(Options(connect=connect, format=Format.JSON), {"a": "Œ"})
    sys.stdout.flush()
    printed = sys.stdout.buffer.getvalue().decode(encoding)  # type: ignore[attr-defined]
    assert f"{tmp_path}/?/n1.toml\n" in printed
    assert printed.endswith('{\n  "a": "\\u0152"\n}\n')


def test_a_file_name_that_is_no_text_is_printed_as_it_is(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    printed = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(printed, encoding="utf-8"))
    out = tmp_path / os.fsdecode(b"\xff")
    assert main(["config", "init", "--node", "n1=10.0.0.1:4747", "--out", str(out)]) == 0
    assert b"/\xff/n1.toml\n" in printed.getvalue()


@pytest.mark.parametrize(
    ("asked", "file"),
    [
        ((), "node.toml"),
        (("node.toml",), "node.toml"),
        (("meshswarm.service",), "meshswarm.service"),
        (("compose.yml",), "demo/compose.yml"),
    ],
)
def test_the_examples_are_those_of_the_source_tree(
    asked: tuple[str, ...], file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["config", "example", *asked]) == 0
    assert capsys.readouterr().out == (CONFIG / file).read_text()


def test_names_are_completed_and_trouble_is_silent() -> None:
    client = FakeClient(with_stack(cluster_of("n1"), stack("shop", web=1, api=1)))
    root = typer.Context(get_command(app), obj=Options(connect=client.connect))
    root.params["context"] = "other.toml"  # a text: nothing is converted before the prompt is done
    assert complete_service(root, "shop_w") == ["shop_web"]
    assert client.contexts == [Path("other.toml")]
    client.unreachable = Unavailable("no quorum")
    assert complete_service(root, "shop_w") == []


def test_tasks_are_completed_by_service_slot_and_id() -> None:
    view = with_stack(cluster_of("n1"), stack("shop", web=2))
    view = with_task(view, "shop_web", 1, "n1", TaskState.RUNNING)
    view = with_task(view, "shop_web", 2, "n1", TaskState.FAILED)
    client = FakeClient(view)
    root = typer.Context(get_command(app), obj=Options(connect=client.connect))
    assert ["shop_web", "shop_web.1"] == complete_task(root, "")
    assert ["shop_web.1"] == complete_task(root, "shop_web.")
    (running,) = [t.id for t in view.tasks.values() if t.status.state is TaskState.RUNNING]
    assert [running] == complete_task(root, running[:2])


def test_a_prompt_hangs_no_longer_than_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshswarm.cli.terminal.complete.PATIENCE_S", 0.0)
    client = FakeClient(cluster_of("n1"))
    monkeypatch.setattr(client, "read", lambda *_: asyncio.Event().wait())
    root = typer.Context(get_command(app), obj=Options(connect=client.connect))
    assert [] == complete_node(root, "")


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("rollout undo web", "meshswarm rollback SERVICE"),
        ("swarm join-token worker", "meshswarm cluster token create"),
        ("inspect", "meshswarm service inspect SERVICE; meshswarm node inspect NODE"),
        ("get node", "meshswarm node ls"),
        ("compose kill", "meshswarm stop SERVICE"),
        ("system prune", "meshswarm prune"),
        ("service exec", "meshswarm exec"),
        ("service create", "meshswarm up -d -f FILE"),
        ("swarm", "meshswarm cluster init --help"),
        ("service lst", "meshswarm service --help"),
        ("zebra", "meshswarm --help"),
    ],
)
def test_a_command_that_is_another_one_here_is_answered_with_that_one(
    capsys: pytest.CaptureFixture[str], typed: str, hint: str
) -> None:
    assert main(typed.split()) == 2
    said = capsys.readouterr().err
    assert said.startswith("error: No such command '")
    assert said.endswith(f" hint: {hint}\n")


@pytest.mark.parametrize(
    ("typed", "error", "hint"),
    [
        ("volume ls -q", "No such option: -q", "`-o name` prints only names"),
        ("inspect shop_web", "No such command 'inspect'.", "meshswarm service inspect SERVICE; "),
        ("stack lst", "No such command 'lst'. Did you mean 'ls'?", "meshswarm stack --help"),
    ],
)
def test_a_usage_error_suggests_either_a_spelling_or_the_right_command(
    capsys: pytest.CaptureFixture[str], typed: str, error: str, hint: str
) -> None:
    assert main(typed.split()) == 2
    said = capsys.readouterr().err.splitlines()
    assert said[0] == f"error: {error}"
    assert said[1].startswith(f" hint: {hint}")


@pytest.mark.parametrize("typed", ADVICE)
def test_advice_names_only_commands_that_exist(typed: str) -> None:
    """An entry has to go once the command that it stands for exists."""
    paths = {path for path, _ in commands()}
    groups = {path.rpartition(" ")[0] for path in paths}
    assert f"meshswarm {typed}" not in paths | groups
    named = re.findall(r"meshswarm(?: [a-z]+)+", ADVICE[typed])
    assert set(named) <= paths


@pytest.mark.parametrize(("typed", "meant"), OF_OTHERS.items())
def test_the_words_of_other_tools_lead_to_commands_that_there_are(typed: str, meant: str) -> None:
    paths = {path for path, _ in commands()}
    groups = {path.rpartition(" ")[0] for path in paths}
    assert f"meshswarm {typed}" not in paths
    words = [word for word in meant.split() if word.islower() and not word.startswith("-")]
    words = [word for word in words if "=" not in word]
    assert " ".join(words) in paths | groups
    command: Any = ROOT_COMMAND
    for word in words[1:]:
        command = command.commands[word]
    options = {"--help", *(name for param in command.params for name in param.opts)}
    assert set(re.findall(r" (-[a-z-]+)", meant)) <= options


def test_an_option_without_its_value_leads_to_the_help_of_its_command(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["service", "update", "shop_web", "--image"]) == 2
    said = capsys.readouterr().err
    assert said == (
        "error: Option '--image' requires an argument.\n hint: meshswarm service update --help\n"
    )


def test_nothing_asked_for_is_answered_with_the_help(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 2
    said = capsys.readouterr().err
    assert said.startswith("Usage: meshswarm [OPTIONS] COMMAND")
    assert "hint" not in said


def test_arguments_are_shown_by_their_metavars(capsys):
    assert 0 == main(["logs", "--help"])
    usage, *rest = capsys.readouterr().out.splitlines()
    assert "Usage: meshswarm logs [OPTIONS] [SERVICE|TASK|STACK|JOB]..." == usage
    assert [] == [line for line in rest if "list[str]" in line]


def test_a_wrong_choice_is_told_with_the_right_ones(capsys):
    assert 2 == main(["ps", "-o", "x"])
    assert "'--format': 'x' is not one of 'table', " in capsys.readouterr().err
