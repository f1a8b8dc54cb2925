"""Buttons, plans and deploys over HTTP: rights, refusals, and the limits of child processes."""

import asyncio
import json
import sys
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import httpx2
import pytest
from attrs import evolve
from typer.main import get_command

from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.api.dashboard import children, terminal
from meshswarm.api.dashboard.verbs import VERBS
from meshswarm.cli.main import app
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.credential import CredentialKind
from meshswarm.model.stack import StackSpec
from meshswarm.store.commands import PutService, PutStack
from meshswarm.store.topics.git import PutSource
from tests.support.dev import is_alive, process_service
from tests.support.following import source_spec
from tests.support.git_world import spec_of
from tests.support.http_api import free_address, new_client, new_secret, on_socket, serving
from tests.support.managers import idle_service, managers, until
from tests.support.patience import PATIENCE_S

FIELDS = {
    "source": "repo",
    "volume": "v",
    "service": "web",
    "job": "j",
    "stack": "s",
    "node": "n1",
    "volumes": "v w",
    "replicas": "2",
    "to": "1",
}
SHOP_ONLY = Access(role=AccessRole.DEPLOY, stacks=("shop",), powers=("process",))


@asynccontextmanager
async def as_client(tmp_path, access):
    """Yield a manager, and an HTTP client with a token of `ada`."""
    address = free_address()
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(manager := cluster.members[0], listen=address) as backend,
    ):
        ada = await new_client(manager, "ada", access)
        token = await new_secret(manager, ada, CredentialKind.TOKEN)
        headers = {"Authorization": f"Bearer {token}"}
        options = {"headers": headers, "timeout": PATIENCE_S, "trust_env": False}
        async with httpx2.AsyncClient(base_url=f"http://{address}", **options) as http:
            yield manager, backend, http


def last_pieces(answer: httpx2.Response) -> str:
    pieces = [part for part in answer.text.split("\n\n") if part.startswith("event: pieces")]
    return json.loads(pieces[-1].partition("data: ")[2])


@pytest.mark.parametrize("verb", VERBS.values(), ids=VERBS)
def test_each_verb_is_a_command_and_detaches_if_it_can(verb):
    command, arguments = get_command(app), verb.arguments(FIELDS)
    while hasattr(command, "commands"):
        command = command.commands[name := arguments.pop(0)]
    assert verb.waits == any("--detach" in param.opts for param in command.params)
    command.make_context(name, arguments)  # raises if they do not fit


@pytest.mark.parametrize(
    ("path", "body", "status", "words"),
    [
        ("do/nothing", "", 404, "no such button"),
        ("do/service-rm", "", 400, "`service` must be a name"),
        ("do/service-rm", "service=--help", 400, "`service` must be a name"),
        ("do/service-rm", "service=a+b", 400, "`service` must be a name"),
        ("do/service-rm", "service=%ff", 400, "UTF-8"),
        ("do/service-rm", "service=" + "a" * 5_000, 413, "at most"),
        ("do/service-scale", "service=web&replicas=-1", 400, "whole number"),
        ("do/volume-forget", "volumes=v+--force&node=n1", 400, "`volumes` must be a name"),
        ("what-if", "node=n1&event=melts", 400, "kill or drain"),
        ("deploy/plan", "file=" + "a" * 300_000, 413, "at most"),
        ("variables", "stack=s&name=A&action=melt", 400, "set, remove, leave"),
        ("terminal/none", "command=sh", 404, "none"),
        ("terminal/none/key", "ls", 404, "closed"),
    ],
    ids=lambda value: str(value)[:20],
)
async def test_bad_requests_are_refused_in_words(tmp_path, path, body, status, words):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]) as backend,
        on_socket(backend) as http,
    ):
        answer = await http.post(f"/ui/{path}", content=body)
    assert status == answer.status_code
    assert words in answer.json()["message"]


@pytest.mark.slow
async def test_the_button_of_an_outdated_page_restores_nothing(tmp_path):
    async with as_client(tmp_path, Access(role=AccessRole.ADMIN)) as (manager, _, http):
        await manager.propose(idle_service("web"))
        answer = await http.post("/ui/do/backup-restore", data=FIELDS)
    assert "web does not wait for you any more" in answer.json()["message"]


async def test_a_viewer_changes_nothing(tmp_path):
    async with as_client(tmp_path, Access(role=AccessRole.VIEW)) as (_, _, http):
        others = (
            "deploy",
            "deploy/plan",
            "variables",
            "variables/plan",
            "terminal/t",
            "terminal/t/key",
        )
        for path in (*(f"do/{verb}" for verb in VERBS), *others):
            assert 403 == (await http.post(f"/ui/{path}", data=FIELDS)).status_code, path
        for path, status in (
            ("deploy", 403),
            ("variables", 403),
            ("terminal/t", 403),
            ("what-if", 200),
        ):
            assert status == (await http.get(f"/ui/{path}")).status_code, path


@pytest.mark.slow
async def test_a_client_changes_its_own_stacks_only_and_under_its_name(tmp_path):
    async with as_client(tmp_path, SHOP_ONLY) as (manager, backend, http):
        await manager.propose(idle_service("web"))
        file = process_service(replicas=0)
        for path in ("deploy/plan", "deploy"):
            answer = await http.post(f"/ui/{path}", data={"file": file, "name": "blog"})
            assert "ada may only change shop, not stack blog" in last_pieces(answer)
        answer = await http.post("/ui/deploy", data={"file": file, "name": "shop"})
        assert "shop is deployed" in last_pieces(answer)
        assert 403 == (await http.post("/ui/do/node-pause", data=FIELDS)).status_code
        answer = await http.post("/ui/do/service-rm", data=FIELDS)
        assert "no service" in answer.json()["message"]
        answer = await http.post("/ui/do/service-rm", data={"service": "shop_web"})
        assert {"message": "shop_web is removed."} == answer.json()
        assert ["web"] == [service.spec.name for service in backend.view.services.values()]
        log = [line async for line in backend.client_of(LOCAL_ADMIN).log(tail=20)]
        assert ["ada"] == [line.by for line in log if line.words.startswith("remove service")]


@pytest.mark.slow
async def test_a_deploy_is_refused_if_the_stack_has_changed_since_its_plan(tmp_path):
    one = process_service(replicas=0)
    two = one + one.replace("services:", "").replace("web", "db")
    async with as_client(tmp_path, SHOP_ONLY) as (_, backend, http):
        await http.post("/ui/deploy", data={"file": two, "name": "shop"})
        answer = await http.post("/ui/deploy", data={"file": one, "name": "shop"})
        assert "shop has changed since this plan was made" in last_pieces(answer)
        assert "Roll back" not in last_pieces(answer)
        assert 2 == len(backend.view.services)


async def test_a_post_to_the_terminal_of_another_stack_names_no_service(tmp_path):
    async with as_client(tmp_path, SHOP_ONLY) as (manager, backend, http):
        spec = evolve(idle_service("bank_db").spec, stack="bank", replicas=1)
        await manager.propose(PutService(spec=spec))
        await until(lambda: bool(backend.view.tasks))
        (task_id,) = backend.view.tasks
        for text in (task_id, task_id[:3]):
            answer = await http.post(f"/ui/terminal/{text}?rows=9&columns=9", content="command=sh")
            assert (404, False) == (answer.status_code, "bank" in answer.text)


async def test_nobody_types_into_the_terminal_of_another_client(tmp_path):
    async with as_client(tmp_path, Access()) as (_, backend, http), on_socket(backend) as owner:
        pipe = AsyncMock()
        terminal._open[backend] = {"key": terminal._Terminal(LOCAL_ADMIN, pipe)}
        assert 404 == (await http.post("/ui/terminal/t/key", content="a")).status_code
        assert 204 == (await owner.post("/ui/terminal/t/key", content="b")).status_code
    pipe.write.assert_awaited_once_with(b"b")


class Script:
    """Runs Python text in place of the command line."""

    def __init__(self, backend, monkeypatch, text):
        monkeypatch.setattr(children, "PROGRAM", (sys.executable, "-S", "-c", text))
        self.backend, self.results = backend, []

    async def run(self, work=children.COMMAND):
        await children.run_child(self.backend, LOCAL_ADMIN, work, {}, self._take)

    async def _take(self, _, value):
        self.results.append(value)


WAITS = """import os, signal; print(f'["pid", {os.getpid()}]', flush=True); signal.pause()"""


async def test_children_are_few_and_end_with_their_requests(tmp_path, monkeypatch):
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0]) as backend:
        script = Script(backend, monkeypatch, WAITS)
        async with asyncio.TaskGroup() as group:
            runs = [group.create_task(script.run()) for _ in range(children.MAX_AT_ONCE)]
            await until(lambda: len(script.results) == len(runs))
            with pytest.raises(Unavailable, match="busy with 3 other commands"):
                await script.run()
            for run in runs:
                run.cancel()
        assert [] == [pid for pid in script.results if is_alive(pid)]
        with pytest.raises(Unavailable, match="ended after"):
            await script.run(evolve(children.COMMAND, seconds=0.1))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("while True: print('x' * 9_999)", "too large"),
        ("while True: print('x' * 9_999, end='')", "too large"),
        ("import os; os.kill(os.getpid(), 9)", "the command failed"),
    ],
)
async def test_a_child_that_floods_or_dies_is_an_error(tmp_path, monkeypatch, text, words):
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0]) as backend:
        with pytest.raises(MeshswarmError, match=words):
            await Script(backend, monkeypatch, text).run()


async def test_a_child_has_neither_variables_nor_home_of_the_manager(tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    text = "import json, os; print(json.dumps(['variables', dict(os.environ)]))"
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0]) as backend:
        script = Script(backend, monkeypatch, text)
        await script.run()
    assert "DOCKER_CONFIG" not in script.results[0]
    assert "/dev/null" == script.results[0]["HOME"]


@pytest.mark.slow
async def test_buttons_steer_a_git_source_and_a_change_by_hand_gets_its_note(tmp_path):
    async with as_client(tmp_path, SHOP_ONLY) as (manager, backend, http):
        await manager.propose(PutSource(spec=source_spec("shop", url=str(http.base_url.join("r")))))
        await manager.propose(PutService(spec=spec_of("a")))
        for verb, state in {"pause": (True, 2), "resume": (False, 3), "sync": (False, 4)}.items():
            answer = await http.post(f"/ui/do/git-{verb}", data={"source": "repo"})
            source = backend.view.git_sources["repo"]
            assert (200, *state) == (answer.status_code, source.is_paused, source.asked)
        answer = await http.post("/ui/do/service-rm", data={"service": "shop_web"})
        assert "Note: stack shop follows git source repo" in answer.json()["message"]


@pytest.mark.slow
async def test_buttons_stop_and_start_and_no_restart_succeeds_without_replicas(tmp_path):
    async with as_client(tmp_path, SHOP_ONLY) as (manager, backend, http):
        for name, replicas in (("shop_web", 3), ("shop_db", 1), ("shop_off", 0)):
            spec = evolve(idle_service(name).spec, stack="shop", replicas=replicas)
            await manager.propose(PutService(spec=spec))
        for verb, replicas in {
            "stack-stop": [0, 0, 0],
            "service-start": [0, 0, 3],
            "stack-start": [1, 0, 3],
        }.items():
            answer = await http.post(
                f"/ui/do/{verb}", data={"stack": "shop", "service": "shop_web"}
            )
            assert 200 == answer.status_code, answer.text
            assert replicas == [row.spec.replicas for row in backend.view.sorted_services()]
        answer = await http.post("/ui/do/service-restart", data={"service": "shop_off"})
        assert "shop_off has no replicas to restart" in answer.json()["message"]


@pytest.mark.slow
async def test_the_variables_of_another_stack_are_neither_listed_nor_changed(tmp_path):
    async with as_client(tmp_path, SHOP_ONLY) as (manager, _, http):
        for stack in ("shop", "bank"):
            spec = idle_service(f"{stack}_db").spec
            task = evolve(spec.task, environment={"KEY": "hunter2"})
            services = (evolve(spec, stack=stack, task=task),)
            await manager.propose(PutStack(spec=StackSpec(name=stack, services=services)))
        own = (await http.get("/ui/variables?stack=shop")).text
        assert (True, False) == ('value="KEY"' in own, "hunter2" in own)
        assert 404 == (await http.get("/ui/variables?stack=bank")).status_code
        change = {"stack": "bank", "name": "KEY", "value": "x", "action": "set"}
        assert "there is no stack" in last_pieces(await http.post("/ui/variables", data=change))
