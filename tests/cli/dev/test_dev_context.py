"""Where commands go while `dev` runs, after it has stopped, and after it has crashed."""

import os
import re
import shutil
from pathlib import Path

import pytest

import meshswarm
from meshswarm.cli.contexts.connection import say_which
from meshswarm.cli.dev import run
from meshswarm.cli.main import main
from meshswarm.contexts.files import choose, current, named_folder, user_context
from meshswarm.dev import layout
from meshswarm.errors import NotFound
from meshswarm.node import process_files


@pytest.fixture(params=["prod", "user"])
def earlier(request):
    """The name of the context that commands use before `dev` starts."""
    named_folder().mkdir(parents=True)
    if request.param == "prod":
        (named_folder() / "prod.toml").touch()
        choose("prod")
    else:
        user_context().touch()
    return request.param


@pytest.fixture
def dev(earlier, tmp_path):
    """A dev cluster, whose supervisor seems to be this process."""
    files = layout.make(tmp_path / "dev", nodes=1, with_docker=False)
    layout.record(files)
    process_files.note(files.supervisor, os.getpid())
    return files


def test_commands_go_to_a_running_dev_cluster_and_say_so(dev, capsys):
    assert dev.client == current().file
    say_which(current())
    assert "dev" in capsys.readouterr().err


def test_a_later_choice_comes_before_the_dev_cluster(dev, earlier):
    choose(earlier)
    assert earlier == current().name


@pytest.mark.parametrize("is_gone", [False, True])
def test_commands_fail_after_a_crash_until_dev_stop(dev, earlier, is_gone, capsys):
    dev.supervisor.unlink()
    if is_gone:
        shutil.rmtree(dev.root)
    with pytest.raises(NotFound, match="dev cluster, but it has ended"):
        current()
    main(["dev", "stop"])
    assert earlier == current().name
    assert f"commands now use {earlier}" in capsys.readouterr().err


def test_stopping_one_dev_cluster_leaves_commands_with_the_other(dev, tmp_path):
    layout.record(other := layout.make(tmp_path / "other", nodes=1, with_docker=False))
    assert 0 == main(["dev", "stop", "--data-dir", str(other.root)])
    assert dev.client == current().file


def test_ctrl_c_returns_to_the_earlier_context(earlier, monkeypatch):
    async def interrupted(options, files, stack):
        layout.record(files)
        raise KeyboardInterrupt

    monkeypatch.setattr(run, "_run", interrupted)
    monkeypatch.setattr(run, "answers", lambda: False)
    assert 130 == main(["dev", "--nodes", "1"])
    assert earlier == current().name


def test_no_child_program_imports_from_the_working_directory():
    sources = Path(meshswarm.__file__).parent.rglob("*.py")
    unsafe = re.compile(r'sys\.executable,\s+"-[mc]"')
    assert [] == [path.name for path in sources if unsafe.search(path.read_text())]
