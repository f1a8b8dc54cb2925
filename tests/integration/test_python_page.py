"""`meshswarm.connect()` on a real cluster, with the programs of the manual's pages."""

import asyncio
import re
import shlex
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml
from attrs import evolve

import meshswarm
from meshswarm.actions.events import Accepted
from meshswarm.cli.manual import read_pages, text_of
from meshswarm.errors import Conflict, Invalid, NotFound, WaitTimedOut
from tests.support.dev import dev_cluster, eventually, is_alive, until_serving

pytestmark = pytest.mark.slow

SERVICE = {
    "x-meshswarm": {"runtime": "process"},
    "command": ["sh", "-c", "echo listening $$VERSION; exec sleep 1000"],
    "deploy": {
        "update_config": {"parallelism": 0, "monitor": "0s"},
        "rollback_config": {"parallelism": 0, "monitor": "0s"},
    },
}


def examples(page, language="python"):
    whole = text_of(page, read_pages())
    blocks = re.findall(r"^```(\w*)\n(.*?)^```", whole, re.DOTALL | re.MULTILINE)
    return [text for kind, text in blocks if kind == language]


def write_shop(version):
    web = SERVICE | {"working_dir": str(Path.cwd()), "environment": {"VERSION": version}}
    worker = SERVICE | yaml.safe_load(examples("controllers", "yaml")[0])["services"]["worker"]
    file = {"name": "shop", "services": {"web": web, "worker": worker}}
    Path("compose.yaml").write_text(yaml.safe_dump(file))


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    with dev_cluster(folder) as dev, pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("XDG_STATE_HOME", str(folder / "state"))
        patch.setenv("XDG_CONFIG_HOME", str(folder / "config"))
        patch.delenv("MESHSWARM_CONTEXT", raising=False)
        write_shop("good")
        with meshswarm.connect(dev.context) as cluster:
            assert ("shop_web", "created") in cluster.deploy().effects
        yield dev


@pytest.fixture
def cluster(dev, capfd):
    with meshswarm.connect() as cluster:
        yield cluster
    assert ("", "") == capfd.readouterr()
    assert "meshswarm" not in [thread.name for thread in threading.enumerate()]


def test_the_first_program_takes_a_bad_release_back(cluster):
    Path("smoke-test").write_text('#!/bin/sh\ntest "$VERSION" = good')
    Path("smoke-test").chmod(0o755)
    write_shop("bad")
    command = [sys.executable, "-W", "error", "-c", examples("python")[0]]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=90)
    assert (0, "") == (done.returncode, done.stderr)
    assert {*"123"} == set(re.findall(r"shop_web\.(\d)@n\d listening bad", done.stdout))
    assert "good\n" == cluster.exec("web", "printenv VERSION").text


def test_the_programs_with_asyncio_and_with_tables_run(cluster, capfd):
    exec(examples("python")[1], {})
    assert capfd.readouterr().out.startswith("shop_web.")
    exec(examples("tables")[0], {})
    assert 2 == len(re.findall(r"^\d n\d$", capfd.readouterr().out, re.MULTILINE))


def test_exec_passes_bytes_and_reports_failures(cluster):
    data = bytes(range(256)) * 8_000
    done = cluster.exec("web", ["sh", "-c", "cat; echo no >&2; exit 3"], stdin=data, check=False)
    assert meshswarm.ExecResult(exit_code=3, stdout=data, stderr=b"no\n") == done
    assert b"\0" == cluster.exec("web", "head -c 1", stdin=data).stdout
    assert "$HOME; a b\n" == cluster.exec("worker.1", "echo $HOME; 'a b'").text
    with pytest.raises(meshswarm.MeshswarmError, match="exit code 3\n  no"):
        cluster.exec("web", "sh -c 'echo no >&2; exit 3'")
    with pytest.raises(WaitTimedOut):
        cluster.exec("web", "sleep 1000", timeout_s=0.1)


def test_a_command_with_too_much_output_is_killed(cluster, monkeypatch):
    monkeypatch.setattr("meshswarm.sdk.cluster.OUTPUT_BYTES_MAX", 1 << 20)
    with pytest.raises(meshswarm.MeshswarmError, match="more than 1 MiB"):
        cluster.exec("web", "sh -c 'echo $$ > pid; exec yes'")
    eventually(lambda: not is_alive(Path("pid").read_text().strip()))


def test_wrong_input_raises_plain_errors_and_leaves_the_connection_usable(cluster):
    for error, call in [
        (NotFound, lambda: cluster.scale("nosuch", 1)),
        (NotFound, lambda: cluster.rollback("nosuch")),
        (NotFound, lambda: cluster.deploy("nosuch.yaml")),
        (NotFound, lambda: list(cluster.logs("nosuch", follow=True))),
        (NotFound, meshswarm.connect("nosuch").__enter__),
        (Invalid, lambda: cluster.scale("web", -1)),
        (Invalid, lambda: cluster.scale("web", 1.5)),
        (Invalid, lambda: cluster.exec("web", "")),
        (Invalid, lambda: cluster.exec("web", "echo 'a")),
        (Invalid, lambda: cluster.read("service")),
        (Invalid, lambda: next(cluster.watch(every_s=0))),
        (RuntimeError, lambda: cluster.update("web", lambda _: cluster.read())),
    ]:
        with pytest.raises(error):
            call()
    assert {"shop_web", "shop_worker"} == {line.task.service_name for line in cluster.logs("shop")}
    assert [] == list(cluster.logs("web", since=datetime.now(UTC) + timedelta(hours=1)))


def test_a_second_stack_needs_full_names_and_keeps_its_new_secret(cluster):
    services = {"web": SERVICE | {"secrets": ["word"]}}
    file = {"services": services, "secrets": {"word": {"file": "word"}}}
    Path("other.yaml").write_text(yaml.safe_dump(file))
    for word in "old", "new":
        Path("word").write_text(word)
        cluster.deploy(Path("other.yaml"), name="other")
    with pytest.raises(Conflict, match="other_web, shop_web"):
        cluster.restart("web")
    for name in "other", "other_web":
        with pytest.raises(Conflict, match="with_secrets=True"):
            cluster.rollback(name)
    assert cluster.rollback("other_web", with_secrets=True).warnings
    assert "old" == cluster.exec("other_web", "sh -c 'cat $MESHSWARM_SECRETS_DIR/word'").text
    assert ["other_web"] == [name for name, _ in cluster.restart("other_web", wait_s=None).effects]
    assert ("other_web", "removed") in cluster.remove_stack("other").effects


def test_the_end_of_the_block_ends_the_calls_of_other_threads(dev):
    with ThreadPoolExecutor() as pool:
        with meshswarm.connect("dev") as cluster:
            lines, views = cluster.logs("web", follow=True), cluster.watch("jobs", every_s=0.01)
            assert next(lines).text.startswith("listening")
            assert next(views).jobs == next(views).jobs
            waiting = pool.submit(list, lines)
        for call in waiting.result, cluster.read, views.__next__:
            with pytest.raises(RuntimeError, match="connection is closed"):
                call()


async def test_an_error_leaves_an_async_block_as_it_is_while_streams_are_open(dev):
    events, before = [], asyncio.all_tasks()
    with pytest.raises(NotFound):  # noqa: PT012 - the whole block is the subject
        async with meshswarm.connect(on_event=events.append) as cluster:
            lines, views = cluster.logs("shop", follow=True), cluster.watch("services")
            await anext(lines)
            result = await cluster.update("web", lambda spec: evolve(spec, labels={"a": "b"}))
            assert {"a": "b"} == (await anext(views)).find_service("shop_web").spec.labels
            await cluster.scale("nosuch", 1)
    assert Accepted(result.effects) in events
    assert before == asyncio.all_tasks()


def test_the_controller_runs_as_a_service_with_a_limited_key(dev, cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHON", sys.executable)
    Path("follow.py").write_text(examples("controllers")[0])
    Path("compose.yaml").write_text(examples("controllers", "yaml")[1])
    add, store, _ = map(shlex.split, examples("controllers", "")[0].splitlines())
    key = tmp_path / add[-1]
    key.write_text(dev.run(*add[1:-2]))
    dev.run(*store[1:-1], str(tmp_path / store[-1]))
    cluster.deploy(wait_s=None)
    cluster.scale("web", 4, wait_s=None)
    until_serving(dev, shop_worker=[4])
    eventually(lambda: "scaled shop_worker to 4" in [log.text for log in cluster.logs("follow")])
    with meshswarm.connect(key) as limited, pytest.raises(NotFound):
        limited.scale("controller", 0)
