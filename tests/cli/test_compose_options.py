"""Each command and option of the official Compose binary exists, or its error names another way."""

import re
import subprocess
import sysconfig
from pathlib import Path

import pytest
import typer
from typer.main import get_command

from meshswarm.cli.main import app, main
from meshswarm.cli.suggestions import OF_COMPOSE

COMPOSE = Path(sysconfig.get_path("scripts"), "docker-compose")


def help_of(*words):
    return subprocess.check_output([COMPOSE, *words, "--help"], text=True)


def options_in(text):
    found = re.findall(r"^  (?:(-\w), |    )(--[\w-]+)", text, re.MULTILINE)
    return {name for names in found for name in names if name}


def ours(*words):
    command = get_command(app)
    context = typer.Context(command)
    for word in ("compose", *words):
        if (command := command.get_command(context, word)) is None:
            return None
        context = typer.Context(command, parent=context)
    return {name for param in command.params for name in (*param.opts, *param.secondary_opts)}


@pytest.mark.slow
def test_whatever_compose_has_and_we_lack_is_refused_with_a_way(capsys):
    verbs = re.findall(r"^  ([a-z]+)  ", help_of(), re.MULTILINE)
    assert {"up", "down", "run"} < set(verbs)
    lacking = []
    for words in ([], *([verb] for verb in verbs)):
        known = ours(*words)
        missing = [] if known is None else sorted(options_in(help_of(*words)) - known)
        lacking += [words] if known is None else ([*words, name] for name in missing)
    assert ["up", "--watch"] in lacking
    unhelped = []
    for words in lacking:
        code, said = main(["compose", *words]), capsys.readouterr().err
        if code != 2 or "No such" not in said or said.strip().endswith("--help"):
            unhelped.append((words, said))
    assert [] == unhelped


def test_no_advice_is_for_an_option_that_exists():
    for verb in OF_COMPOSE.keys() - {"", "compose"}:
        assert not ours(verb) & set(" ".join(OF_COMPOSE[verb]).split()), verb
