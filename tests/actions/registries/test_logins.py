"""Logins for registries: what users type, who may change them, and which nodes get them."""

import io
import json
import os
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from attrs import evolve

from meshswarm.actions.registries.logins import store_login
from meshswarm.agent.runtimes.docker.engine.cli_settings import Login, credentials_for, logins_for
from meshswarm.agent.runtimes.docker.images import image_engine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.cli.main import main
from meshswarm.cluster.keys.registry_logins import RegistryLogins
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.errors import Denied, Invalid
from meshswarm.formats import codec
from meshswarm.mesh.keys import generate
from meshswarm.mesh.requests import Reply
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.registry import (
    LOGIN,
    PREFETCH,
    RESOLVE,
    Credentials,
    NeededImage,
    Prefetch,
    host_of,
    registry_of,
    sealed_name,
)
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.task import TaskState
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutSecret, PutService
from meshswarm.store.handlers import credentials
from meshswarm.store.topics.credentials import RemoveRegistryLogin
from tests.actions.registries.engines import with_engine
from tests.support.fake_cluster import FakeClient, cluster_of, then, with_task

HOST = "registry.test"
ADA = Credentials(username="ada", password="sesame")
UNCHECKED = "-u ada --password-stdin --no-check"


@pytest.mark.parametrize(
    ("typed", "image"),
    [
        ("https://index.docker.io/v1/", "nginx:1.27"),
        ("docker.io", "team/app"),
        ("Registry.Test/team", "registry.test/team/app:1@sha256:0"),
        ("localhost:5000", "localhost:5000/app"),
        ("[::1]:5000", "[::1]:5000/app:1"),
    ],
)
def test_a_login_fits_the_images_of_its_registry(typed, image):
    assert host_of(typed) == registry_of(image)


@pytest.fixture
def run(monkeypatch, capsys):
    client = FakeClient(cluster_of("a"))

    def run(line, typed=b"sesame\n"):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(typed)))
        code = main(["registry", *line.split()], connect=client.connect)
        printed = "".join(capsys.readouterr())
        assert "sesame" not in printed
        return code, printed

    return run


def test_a_login_is_stored_renewed_listed_and_removed(run, monkeypatch):
    monkeypatch.setattr(credentials, "MAX_LOGINS", 1)
    for typed, effect in ((b"one\r\n", "created"), (b"one", "unchanged"), (b"sesame", "updated")):
        assert effect in run(f"login {HOST} {UNCHECKED}", typed)[1]
    assert "its limit" in run(f"login other.test {UNCHECKED}")[1]
    assert (0, f"{HOST}\n") == run("ls -o name --filter username=ada")
    assert [0, 5] == [run(f"logout https://{HOST}")[0] for _ in range(2)]


@pytest.mark.parametrize(
    ("line", "typed", "words"),
    [
        (f"{HOST} -u ada", b"sesame", "without a terminal"),
        (f"{HOST} --password-stdin", b"sesame", "needs --username"),
        (f"{HOST} -u ada --password-stdin", b"sesame", "--no-check"),
        (f"{HOST} -u ada:sesame --password-stdin", b"x", "no colon"),
        (f"{HOST} {UNCHECKED}", b"\n", "is empty"),
        (f"{HOST} {UNCHECKED}", b"\xff", "not UTF-8"),
        pytest.param(f"{HOST} {UNCHECKED}", b"x" * 100_000, "the limit", id="long"),
        (f"https://ada:sesame@{HOST} {UNCHECKED}", b"x", "not the host"),
        (f"team {UNCHECKED}", b"x", "not the host"),
    ],
)
def test_wrong_input_stores_nothing(run, line, typed, words):
    code, printed = run(f"login {line}", typed)
    assert code != 0
    assert words in printed
    assert [] == json.loads(run("ls -o json")[1])


class Manager(FakeClient):
    """Manager `a` with real encryption. It is also its endpoint and an agent that echoes logins."""

    id = "ida"

    def __init__(self):
        super().__init__(cluster_of("a", "b", "c"))
        pair = generate()
        me = SimpleNamespace(id=pair.id, public_key=pair.public)
        self.encryption = SecretEncryption(
            pair, lambda: (me,), lambda: self.view, self.read, self.propose, lambda: True
        )
        self._handlers = {}
        RegistryLogins(self, lambda: self.view, self.encryption, lambda: (self,))

    def on_call(self, method, handler, roles):
        self._handlers[method] = handler

    on_stream = on_call

    def link(self, peer):
        return self

    async def call(self, lane, method, body, payloads, timeout_s):
        return Reply(None, payloads)

    @asynccontextmanager
    async def stream(self, lane, method, body, payloads):
        async def echo():
            yield b"".join(payloads)

        yield echo()

    async def sealed(self, name, content, **fields):
        made = await self.encryption.seal(name, content)
        return PutSecret(name=name, sealed=made.sealed, digest=made.digest, key_id=made.key_id)

    async def receivers(self, method):
        """Return the names of the nodes that get the login by this call."""
        names = ""
        for node in self.view.sorted_nodes():
            body = HOST if method == LOGIN else {"node": node.id, "image": f"{HOST}/app"}
            reply = await self._handlers[method](SimpleNamespace(peer=node, body=body))
            names += node.name if b"sesame" in b"".join(reply.payloads) else ""
        return names


@pytest.mark.parametrize(
    ("task", "puller"),
    [
        (TaskSpec(image=f"{HOST}/app"), "b"),
        (TaskSpec(image="app", options={"pre_start": [{"image": f"{HOST}/app"}]}), "b"),
        (TaskSpec(image=f"{HOST}/app", pull_policy="never"), ""),
        (TaskSpec(image=f"{HOST}:5000/app"), ""),
    ],
)
async def test_a_login_reaches_only_workers_that_pull_from_there(task, puller):
    manager = Manager()
    await store_login(manager, HOST, ADA)
    view = then(with_engine(manager.view, "a"), PutService(spec=ServiceSpec(name="s", task=task)))
    view = with_task(view, "s", 1, "c", TaskState.FAILED)
    manager.view = with_task(view, "s", 1, "b", TaskState.PREPARING)
    assert puller == await manager.receivers(LOGIN)
    assert f"a{puller}" == await manager.receivers(RESOLVE)


async def test_a_manager_that_lags_gives_the_login_to_a_node_that_needs_it_by_now():
    manager = Manager()
    await store_login(manager, HOST, ADA)
    before, spec = manager.view, ServiceSpec(name="s", task=TaskSpec(image=f"{HOST}/app"))
    manager.view = with_task(then(before, PutService(spec=spec)), "s", 1, "b", TaskState.PREPARING)
    RegistryLogins(manager, lambda: before, manager.encryption, lambda: (), manager.read)
    assert "b" == await manager.receivers(LOGIN)


async def test_a_worker_resolves_with_the_login_if_no_manager_has_an_engine():
    manager = Manager()
    await store_login(manager, HOST, ADA)
    assert "b" in await manager.receivers(RESOLVE)


async def test_a_node_gets_the_login_for_a_deploy_only_from_a_key_of_that_stack():
    manager = Manager()
    await store_login(manager, HOST, ADA)
    peer = SimpleNamespace(name="ci", access=Access(role=AccessRole.DEPLOY, stacks=("shop",)))

    async def sent(stack, image, node_id="ida"):
        asked = Prefetch(node_id=node_id, stack=stack, needed=NeededImage(image=image))
        request = SimpleNamespace(peer=peer, body=codec.unstructure(asked))
        return b"".join([answer async for answer in manager._handlers[PREFETCH](request)])

    assert b"sesame" in await sent("shop", f"{HOST}/app")
    assert b"" == await sent("shop", "127.0.0.1:1/app")
    with pytest.raises(Denied, match="only with a task that needs it"):
        await sent("shop", f"{HOST}/app", "idb")
    with pytest.raises(Denied, match="may only change shop"):
        await sent("other", f"{HOST}/app")


@pytest.mark.parametrize("name", [sealed_name(HOST), "entry/account", "entry/certificate/a.test"])
async def test_a_secret_with_the_name_of_a_login_or_private_key_is_not_opened(name):
    manager = Manager()
    await manager.propose(await manager.sealed(name, b"sesame"))
    with pytest.raises(Invalid, match="reserved"):
        manager.encryption.opened(manager.view.secrets[name])


async def test_only_deployers_of_all_stacks_change_logins():
    manager, deployer = Manager(), Access(role=AccessRole.DEPLOY)
    await store_login(manager, HOST, ADA)
    for command in (manager.proposed[-1], RemoveRegistryLogin(host=HOST)):
        check_command(command, "ci", deployer, manager.view)
        for access in (evolve(deployer, stacks=("login",)), Access(role=AccessRole.VIEW)):
            with pytest.raises(Denied):
                check_command(command, "ci", access, manager.view)


@pytest.mark.parametrize(
    ("name", "expected"), [("ada", ADA), ("<token>", Credentials(identity_token="sesame"))]
)
def test_a_credential_helper_is_asked(tmp_path, monkeypatch, name, expected):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    (tmp_path / "config.json").write_text(json.dumps({"credHelpers": {HOST: "ours"}}))
    with pytest.raises(Invalid, match="docker-credential-ours"):
        credentials_for(HOST)
    helper = tmp_path / "docker-credential-ours"
    helper.write_text(f"#!/bin/sh\necho '{json.dumps({'Username': name, 'Secret': 'sesame'})}'")
    helper.chmod(0o755)
    assert (expected, None) == (credentials_for(HOST), credentials_for("other.test"))
    of_cluster = Login.of(HOST, evolve(ADA, password="expired"))
    first, second = logins_for(f"{HOST}/app", of_cluster)
    assert first == of_cluster
    assert second.header not in (b"", first.header)


def test_a_refused_pull_reports_the_answer_to_the_clusters_login(tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    refusals = ["unauthorized: incorrect password", "no basic auth credentials"]
    monkeypatch.setattr(image_engine, "_attempt", Mock(side_effect=refusals))
    with pytest.raises(RuntimeFailure, match="incorrect password"):
        image_engine.pull(Mock(), f"{HOST}/app", None, bool, of_cluster=Login.of(HOST, ADA))


def test_a_password_that_a_registry_repeats_is_hidden():
    login = Login.of(HOST, ADA)
    assert "ada:*** (Basic ***)" == login.hidden_in("ada:sesame (Basic YWRhOnNlc2FtZQ==)")
    assert "sesame" not in f"{login} {ADA}"
