"""The outline gives the same help and completions as the real commands, without importing them."""

import os
import subprocess
import sys

import pytest
from typer._click.shell_completion import ShellComplete
from typer.core import TyperGroup
from typer.main import get_command

from meshswarm.cli.lazy import OUTLINE, add_context_option
from meshswarm.cli.main import app
from meshswarm.cli.terminal.options import Options
from tests.support.fake_cluster import FakeClient, cluster_of, stack, with_stack
from tools.references import outline


def test_the_outline_is_up_to_date():
    if OUTLINE.read_text() != outline.text():
        pytest.fail(f"{OUTLINE.name} is out of date: run `python3 tools/run.py references`")


def completions(root, client, words, incomplete):
    settings = {"obj": Options(connect=client.connect)}
    found = ShellComplete.get_completions(
        type("Shell", (), {"cli": root, "ctx_args": settings, "prog_name": "meshswarm"}),
        words,
        incomplete,
    )
    return [(path.value, path.help) for path in found]


@pytest.mark.slow
def test_all_commands_options_and_values_are_completed_as_by_the_real_commands():
    client = FakeClient(with_stack(cluster_of("n1"), stack("shop", web=1)))
    root = get_command(app)
    real = TyperGroup(
        commands=dict(root.commands), params=root.params, context_settings=root.context_settings
    )
    add_context_option(real)
    assert [("shop_web", None)] == completions(root, client, ["service", "ps"], "sh")
    for path, command in [("", root), *outline.walk("", root)]:
        asked = [([], ""), ([], "-"), (["x"], "")]
        asked += [
            ([param.opts[0]], "") for param in command.params if param.opts[0].startswith("-")
        ]
        for words, incomplete in asked:
            line = ([*path.split(), *words], incomplete)
            assert completions(real, client, *line) == completions(root, client, *line), line


@pytest.mark.parametrize(
    ("typed", "meant"), [("serv", "service"), ("service update --env-a", "--env-add")]
)
def test_completion_imports_no_command(typed, meant):
    program = (
        "import atexit, sys; from meshswarm.cli.main import main;"
        "atexit.register(lambda: print('asyncio' in sys.modules)); main([])"
    )
    shell = {"COMP_WORDS": f"meshswarm {typed}", "COMP_CWORD": str(len(typed.split()))}
    variables = os.environ | shell | {"_MESHSWARM_COMPLETE": "complete_bash"}
    done = subprocess.run(
        [sys.executable, "-c", program], env=variables, capture_output=True, text=True, check=True
    )
    assert [meant, "False"] == done.stdout.split()
