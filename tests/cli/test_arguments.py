"""The values that are converted without pydantic are those that typer would give."""

import os
import subprocess
import sys

import pytest
import typer
from typer.core import TyperArgument, TyperOption
from typer.main import get_command

from meshswarm.cli.main import app
from tools.references.outline import walk

WORDS = (
    *("", " ", "-", "0", "1", "007", "-1", "+1", " 1", "1_0", "1.0", "1.5", "1e3", "nan", "²", "٣"),
    *("65536", "9" * 30, "9" * 5_000, "90s", "1x", "all", "JSON", "true", "ü", "\udcff"),
    *(".", "/", "a//b/", __file__, "missing"),
)


def outcome(conversion, value, parameter, context):
    try:
        converted = conversion.coerce(value, parameter, context)
    except typer.BadParameter as error:
        return error.format_message()
    return type(converted), repr(converted)


@pytest.mark.slow
@pytest.mark.parametrize("may_read", [True, False])
def test_every_parameter_takes_and_refuses_what_typer_does(may_read, monkeypatch):
    root = get_command(app)
    commands = [command for _, command in walk("", root)]
    monkeypatch.setattr(os, "access", lambda *_: may_read)
    for command in commands:
        context = typer.Context(command)
        for parameter in command.params:
            kind = TyperOption if isinstance(parameter, TyperOption) else TyperArgument
            ours, theirs = parameter.get_runtime_param(), kind.get_runtime_param(parameter)
            assert ours is not theirs
            choices = parameter.type_descriptor.choices or ()
            values = [*WORDS, *(getattr(choice, "value", choice) for choice in choices)]
            if parameter.multiple or parameter.nargs == -1:
                values = [(), "a", *((value,) for value in values), ["b", "a"]]
            for value in (None, parameter.default, *values):
                asked = (value, parameter, context)
                assert outcome(theirs, *asked) == outcome(ours, *asked), (command.name, asked)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "-o json ps shop --context missing --filter node=n1 --status running",
        "--context missing logs --tail 10 shop_web",
        "--context missing up -d -f missing.yml --timeout 90s",
        "node start --config missing.toml --die-with {pid}",
    ],
)
def test_plain_values_load_no_pydantic(line, tmp_path):
    program = (
        "import sys; from meshswarm.cli.main import main; main(); print('pydantic' in sys.modules)"
    )
    command = [sys.executable, "-c", program, *line.format(pid=os.getpid()).split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert "missing" in done.stderr
    assert "False\n" == done.stdout
