"""Commands in a container after its start and before its stop: `post_start`, `pre_stop`."""

import json
from contextlib import closing

import pytest

from meshswarm.agent.runtimes.docker.containers.hooks import options_of
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.task_record import Exit
from meshswarm.errors import Invalid
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment
from tests.agent.ground import SLEEP, T1, ended, until
from tests.compose.loading import service
from tests.docker.ground import DockerGround, started

pytestmark = pytest.mark.docker

SAYS = "echo $(id -u) $(pwd) $WORD > /proc/1/fd/1"
HOOKS = f"""
post_start:
  - command: [sh, -c, "{SAYS.replace("$", "$$")}"]
    user: "0"
    working_dir: /tmp
    environment: {{WORD: begins}}
  - command: [sh, -c, "echo no good; exit 3"]
pre_stop:
  - command: [sh, -c, "{SAYS.replace("$", "$$")}"]
    environment: [WORD=ends]
"""


async def test_hooks_run_after_the_start_and_before_the_stop(ground: DockerGround) -> None:
    options = service(HOOKS).task.options
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, options=options))
        held = await until(runtime, T1, lambda held: held is not None and held.warning != "")
        assert held is not None
        command = "sh -c echo no good; exit 3"
        words = f"its post_start command `{command}` failed with exit code 3: no good"
        assert words == held.warning
    async with ground.running() as runtime:  # an agent that was restarted
        await runtime.stop(T1, kill=False)
        await runtime.stop(T1, kill=True)
        assert Exit(code=137) == (await ended(runtime)).exit
        groups = runtime.logs(T1, follow=False, tail=None, since_ms=0)
        lines = [line.text async for group in groups for line in group]
    assert ["0 /tmp begins", "0 / ends"] == lines


async def test_the_next_agent_runs_the_hooks_that_have_not_ended(ground: DockerGround) -> None:
    waits = "echo two >> /said; touch /tried; until [ -e /go ]; do sleep 0.1; done"
    scripts = ("echo one >> /said", waits, "echo three >> /said; exit 3")
    hooks = json.dumps([{"command": ["sh", "-c", script]} for script in scripts])
    spec = ground.spec(SLEEP, options=service(f"post_start: {hooks}").task.options)
    async with ground.running() as runtime:
        container = ground.client.containers.get(await started(runtime, spec))
        await ground.until(lambda: 0 == container.exec_run("ls /tried").exit_code)
    container.exec_run("touch /go")
    async with ground.running() as runtime:
        await until(runtime, T1, lambda held: "exit code 3" in held.warning)
    assert b"one\ntwo\ntwo\nthree\n" == container.exec_run("cat /said").output
    assert [] == list(ground.files_root.post_starts.iterdir())


async def test_a_hook_waits_for_the_run_that_a_killed_agent_left(ground, monkeypatch) -> None:
    script = "mkdir /lock || exit 9; until [ -e /go ]; do sleep 0.1; done; rmdir /lock; exit 3"
    hooks = json.dumps([{"command": (command := ["sh", "-c", script])}])
    spec = ground.spec(SLEEP, options=service(f"post_start: {hooks}").task.options)
    killed = ground.runtime()  # it starts the container, and never gets to its hooks
    with closing(killed._engine):
        container = ground.client.containers.get(await started(killed, spec))
    container.exec_run(command, detach=True)
    await ground.until(lambda: 0 == container.exec_run("ls /lock").exit_code)
    answers, ask = [], Engine.runs_command

    def noted(*arguments):
        answers.append(ask(*arguments))
        return answers[-1]

    monkeypatch.setattr(Engine, "runs_command", noted)
    async with ground.running() as runtime:
        await ground.until(lambda: answers[:2] == [True, True])
        container.exec_run("touch /go")
        assert (await until(runtime, T1, lambda held: held.warning)).warning.endswith("code 3")


async def test_a_hook_that_can_never_begin_is_reported_at_once(ground: DockerGround) -> None:
    options = service("post_start: [{command: sync, user: absent}]").task.options
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, options=options))
        assert "absent" in (await until(runtime, T1, lambda held: held.warning)).warning


async def test_a_failed_hook_hides_no_earlier_warning(ground: DockerGround) -> None:
    name = f"test_{ground.cluster}"
    ground.client.volumes.create(name, labels={"kept": "old"})
    mount = Mount(kind=MountKind.VOLUME, source=name, target="/data", labels={"kept": "new"})
    options = service("post_start: [{command: [sh, -c, exit 3]}]").task.options
    relabelled = assignment(runs=ground.spec(SLEEP, options=options, mounts=(mount,)))
    try:
        async with ground.running() as runtime:
            await runtime.prepare(relabelled)
            await runtime.start(T1)
            held = await until(
                runtime, T1, lambda held: "post_start" in getattr(held, "warning", "")
            )
            assert held is not None
            assert f"the volume {name} keeps the labels that it was made with" in held.warning
    finally:
        for container in ground.client.containers.list(all=True, filters={"volume": name}):
            container.remove(force=True)
        ground.client.volumes.get(name).remove()


def test_a_hook_has_rights_and_a_user_of_its_own() -> None:
    """Not every engine is allowed to give a command all rights."""
    text = "pre_stop: [{command: sync, user: root, privileged: true}]"
    (hook,) = service(text).task.options["pre_stop"]
    session = options_of(hook)
    assert ["sync"] == hook["command"]
    assert {"User": "root", "WorkingDir": "", "Privileged": True, "Env": []} == session


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("post_start: [{user: root}]", "post_start[0]: needs a `command`"),
        (
            "pre_stop: [{command: sync}]\nx-meshswarm: {stop_after: 60s}",
            "pre_stop: with `x-meshswarm.stop_after` a task must end without delay",
        ),
    ],
)
def test_hooks_that_cannot_be_are_faults(body: str, words: str) -> None:
    with pytest.raises(Invalid) as fault:
        service(body)
    assert words in str(fault.value.details)
