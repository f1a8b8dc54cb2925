"""A private registry, two engines, and a tag that moves. `a` is the manager, `b` a worker."""

import base64
import contextlib
import io
import json
from pathlib import Path

import pytest

from meshswarm.cli.main import main
from meshswarm.errors import Unavailable
from meshswarm.model.node import NodeRole
from meshswarm.store.lookups.images import asking_nodes
from tests.support.dev import eventually
from tests.support.registry import HOST, PASSWORDS, USER, Registry
from tests.support.shop_hosts import view
from tools.rig.fleet import fleet

pytestmark = pytest.mark.engines

COMPOSE = f"""
name: t
services:
  web:
    image: {HOST}/app:1
    command: [/busybox, sleep, "1000"]
    network_mode: none
    stop_signal: SIGKILL
    deploy:
      mode: global
      placement: {{constraints: ["node.hostname != ${{SPARED:-none}}"]}}
      update_config: {{parallelism: 0, monitor: 1ms}}
      rollback_config: {{parallelism: 0, monitor: 1ms}}
"""

DATABASE = """
name: v
services:
  db: {%s, command: [/busybox, sleep, "1000"], volumes: [data:/data], network_mode: none,
       stop_signal: SIGKILL, deploy: {update_config: {monitor: 1ms}}}
volumes: {data: {}}
"""


class User:
    """Runs commands, and keeps all that they print."""

    def __init__(self, hosts, capsys, monkeypatch):
        self.hosts, self._capsys, self._monkeypatch = hosts, capsys, monkeypatch
        self.printed = ""

    def run(self, line, code=0, spared="none"):
        self._monkeypatch.setenv("SPARED", spared)
        ended = main(["--context", str(self.hosts.context), *line.split()])
        text = "".join(self._capsys.readouterr())
        self.printed += f"$ {line}\n{text}"
        assert code == ended, self.printed
        return text

    def log_in(self, password, code=0):
        typed = io.TextIOWrapper(io.BytesIO(f"{password}\n".encode()))
        self._monkeypatch.setattr("sys.stdin", typed)
        return self.run(f"registry login {HOST} -u {USER} --password-stdin", code)

    def digest(self):
        return json.loads(self.run("service inspect t_web -o json"))["image_digest"]

    def versions(self):
        engines = self.hosts.engines
        return {
            container.host: engines[container.host].docker(
                "exec", container.id, "/busybox", "cat", "/version"
            )
            for container in self.hosts.running("t_web")
        }


@pytest.fixture
def user(tmp_path, capsys, monkeypatch):
    with fleet("a", "b") as hosts:
        (tmp_path / "compose.yml").write_text(COMPOSE)
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
        made = User(hosts, capsys, monkeypatch)
        eventually(lambda: len(roles(hosts)) == 2 and bool(view(hosts).members))
        made.run("node demote b")
        eventually(lambda: roles(hosts) == [NodeRole.MANAGER, NodeRole.WORKER])
        yield made


def roles(hosts):
    with contextlib.suppress(Unavailable):
        return [node.role for node in asking_nodes(view(hosts))]
    return []


def basic(password):
    return base64.b64encode(f"{USER}:{password}".encode()).decode()


def test_a_private_image_runs_with_the_same_bits_everywhere(user):
    registry = Registry(user.hosts.rig)
    registry.start("a")
    registry.start("b")
    _deploy_with_the_login_of_docker(user, registry)
    _move_the_tag_and_renew_the_login(user, registry)
    _rebuild_for_another_architecture(user, registry)
    _refuse_a_wrong_name(user)
    _move_a_volume_to_the_worker(user, registry)
    _lose_the_registry(user, registry)
    _search_for_passwords(user)


def _deploy_with_the_login_of_docker(user, registry):
    first = registry.publish("one")
    Path("config.json").write_text(json.dumps({"auths": {HOST: {"auth": basic(PASSWORDS[0])}}}))
    assert "`--with-registry-auth` takes" in user.run("plan")
    assert "refuses this login" in user.log_in(PASSWORDS[1], code=4)
    assert "warning: image" not in user.run("deploy --with-registry-auth", spared="a")
    assert (first, {"b": "one"}) == (user.digest(), user.versions())


def _move_the_tag_and_renew_the_login(user, registry):
    first, second = user.digest(), registry.publish("two")
    assert f"{first[:19]} -> {second[:19]}" in user.run("plan", spared="a")
    registry.set_password(PASSWORDS[1])
    assert "renew the login" in user.run("service update t_web --pull", code=4)
    before = user.hosts.running("t_web")
    assert "updated" in user.log_in(PASSWORDS[1])
    assert before == user.hosts.running("t_web")
    user.run("deploy --resolve-image changed")
    assert {"a": "one", "b": "one"} == user.versions()
    user.run("service update t_web --pull")
    assert (second, {"a": "two", "b": "two"}) == (user.digest(), user.versions())
    user.run("service rollback t_web")
    assert (first, {"a": "one", "b": "one"}) == (user.digest(), user.versions())
    user.run(f"service update t_web --pull --image {HOST}/app:none", code=5)


def _rebuild_for_another_architecture(user, registry):
    before = (user.digest(), user.hosts.running("t_web"))
    assert before[0] != registry.publish("one", other="riscv64")
    user.run("deploy")
    assert before == (user.digest(), user.hosts.running("t_web"))
    user.run("plan --exit-code")
    registry.publish("two")


def _refuse_a_wrong_name(user):
    before = user.hosts.running("t_web")
    Path("typo.yml").write_text(COMPOSE.replace("app:1", "app:typo"))
    assert "app:typo for t_web; nothing was changed" in user.run("deploy -f typo.yml", code=1)
    assert before == user.hosts.running("t_web")


def _move_a_volume_to_the_worker(user, registry):
    """The worker has no task by then, so only the move gives it the login."""
    engines = user.hosts.engines
    user.run("deploy", spared="b")
    user.run("node pause b")
    engines["a"].docker("tag", _image_id(user), "only-a:1")
    Path("db.yml").write_text(DATABASE % "image: only-a:1, pull_policy: never")
    user.run("deploy -f db.yml")
    user.run("node activate b")
    before = user.hosts.running("v_db")
    assert "b cannot get an image" in user.run("volume move v_data --to b", code=1)
    assert before == user.hosts.running("v_db")
    digest = registry.publish("moved")
    Path("db.yml").write_text(DATABASE % f"image: '{HOST}/app:1'")
    user.run("deploy -f db.yml")
    assert digest not in engines["b"].docker("images", "--digests")
    assert "being pulled" not in user.run("volume move v_data --to b --timeout 60")
    assert ["b"] == [container.host for container in user.hosts.running("v_db")]
    user.run("stack rm v")


def _image_id(user):
    (task,) = user.hosts.running("t_web")
    return user.hosts.engines["a"].docker("inspect", "-f", "{{.Image}}", task.id).strip()


def _lose_the_registry(user, registry):
    third = registry.publish("three")
    user.run("deploy", spared="b")
    registry.stop()
    user.run("service update t_web --pull", code=7)
    assert "--no-check" in user.log_in(PASSWORDS[1], code=7)
    assert f"using {third[:19]}" in user.run("deploy --timeout 60")
    assert {"a": "three", "b": "three"} == user.versions()


def _search_for_passwords(user):
    for line in ("registry ls -o json", "cluster log --tail 2000", "secret ls", "ps -o json"):
        user.run(line)
    assert f"store the login for {HOST}" in user.printed
    words = [secret.encode() for password in PASSWORDS for secret in (password, basic(password))]
    places = {"output": user.printed.encode()}
    processes = [path for name in ("cmdline", "environ") for path in _of_processes(user, name)]
    for path in (*user.hosts.folder.rglob("*"), *processes):
        with contextlib.suppress(OSError):  # a process or file has gone
            if path.is_file() and not path.is_symlink() and path.name != "busybox":
                places[str(path)] = path.read_bytes()
    assert processes
    assert [] == [place for place, data in places.items() if any(word in data for word in words)]


def _of_processes(user, name):
    rig = user.hosts.rig
    pids = [rig.run(host, "ip", "netns", "pids", rig.namespace(host)) for host in "ab"]
    return [Path("/proc", pid, name) for pid in " ".join(pids).split()]
