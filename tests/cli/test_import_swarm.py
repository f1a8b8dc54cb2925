"""`meshswarm import swarm`. A manager stands for the swarm, since it speaks the same API."""

import asyncio
import stat

import pytest
import yaml

from meshswarm.agent.runtimes.docker.swarm_reading import SwarmObjects
from meshswarm.cli.main import main
from meshswarm.cli.swarm_import.commands import TODO, files_of
from meshswarm.cli.swarm_import.compose_file import duration
from meshswarm.compose.load import load
from tests.api.test_docker_objects import api

SECOND = 10**9
STACK = {"com.docker.stack.namespace": "shop"}

WEB = {
    "Name": "shop_web",
    "Labels": STACK | {"team": "a"},
    "Mode": {"Replicated": {"Replicas": 3}},
    "UpdateConfig": {"Parallelism": 2, "Delay": 90 * SECOND, "Order": "start-first"},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "example.org/web:1",
            "Command": ["sh", "-c"],
            "Args": ["echo $HOME"],
            "Env": ["PRICE=${five}", "EMPTY=", "OCTAL=010", "SLOT={{.Task.Slot}}"],
            "Hosts": ["10.1.1.1 old"],
            "CapabilityAdd": ["NET_ADMIN"],
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 5 * SECOND},
            "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data", "ReadOnly": True}],
        },
        "Resources": {"Limits": {"NanoCPUs": SECOND // 2, "MemoryBytes": 64 << 20}},
        "Placement": {"Constraints": ["node.role==manager"], "MaxReplicas": 2},
        "Networks": [{"Target": "shop_front", "Aliases": ["www"]}],
    },
}


def loaded(text):
    places = {"file": "stack.yml", "name": None, "directory": "/", "environment": {}}
    return load(text.encode(), read=lambda path: None, **places).spec


def imported(spec, **more):
    service = {"ID": "s", "Spec": {"Mode": {"Global": {}}, **spec}}
    lists = {key: [] for key in ("tasks", "nodes", "networks", "secrets", "configs")}
    return files_of(SwarmObjects(services=[service], **lists | more))


async def test_the_written_file_describes_the_services_that_run(tmp_path):
    folder = tmp_path / "stacks"
    async with api(tmp_path) as (backend, http):
        await http.post("/networks/create", json={"Name": "shop_front", "Driver": "overlay"})
        assert 201 == (await http.post("/services/create", json=WEB)).status_code
        task = {"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "host"}]}
        await http.post("/services/create", json={"Name": "loose", "TaskTemplate": task})
        command = ["import", "swarm", str(folder), "-H", f"unix://{backend.settings.http_socket}"]
        for more, code in (([], 0), ([], 6), (["--force"], 0)):
            assert code == await asyncio.to_thread(main, [*command, *more])
        was = backend.view.service_named("shop_web").spec
    file = folder / "shop.yml"
    (now,) = loaded(file.read_text()).services
    assert 0o600 == stat.S_IMODE(file.stat().st_mode)
    for part in ("name", "stack", "replicas", "labels"):
        assert getattr(was, part) == getattr(now, part)
    parts = ("image", "entrypoint", "command", "environment", "limits", "constraints", "ports")
    for part in (*parts, "placement"):
        assert getattr(was.task, part) == getattr(now.task, part)
    assert (("CMD", "true"), 5) == (now.task.healthcheck.test, now.task.healthcheck.interval_s)
    assert was.task.restart.condition is now.task.restart.condition
    assert ["host"] == [
        service.task.network_mode.value
        for service in loaded((folder / "swarm.yml").read_text()).services
    ]
    assert (2, 90) == (now.update.parallelism, now.update.delay_s)
    assert [("data", True)] == [(mount.source, mount.read_only) for mount in now.task.mounts]
    assert ["shop_front"] == [network.name for network in now.task.networks]
    assert "refuses" not in (folder / TODO).read_text()


def test_a_service_without_a_stack_keeps_its_network_and_its_secrets():
    secret = {"SecretName": "key", "File": {"Name": "k", "UID": "7", "GID": "0", "Mode": 0o400}}
    container = {"Image": "db:latest@sha256:ab", "Secrets": [secret]}
    files = imported(
        {"Name": "db", "TaskTemplate": {"ContainerSpec": container, "Networks": [{"Target": "n"}]}},
        networks=[{"Id": "n", "Name": "back", "Driver": "overlay"}],
        secrets=[{"Spec": {"Name": "key"}}],
    )
    (service,) = loaded(files["swarm.yml"]).services
    (use,), (network,) = service.task.files, service.task.networks
    assert ("swarm_db", "db:latest") == (service.name, service.task.image)
    assert ("key", "/run/secrets/k", 0o400) == (use.source, use.target, use.mode)
    assert "back" == network.name
    for words in ("secret create key FILE", "will be named swarm_db", "It runs sha256:ab"):
        assert words in files[TODO]


def test_nothing_is_left_out_silently():
    container = {
        "Image": "db:1",
        "Novelty": True,
        "Privileges": {"CredentialSpec": {"File": "x"}},
        "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}],
    }
    task = {"ContainerSpec": container, "Placement": {"Constraints": ["node.id==x", "moon==1"]}}
    node = {"ID": "x", "Spec": {"Role": "worker", "Labels": {"a": "b c"}}}
    files = imported(
        {"Name": "../A_db", "Labels": {"com.docker.stack.namespace": "../A"}, "TaskTemplate": task},
        nodes=[node | {"Description": {"Hostname": "h1"}}],
        tasks=[{"ServiceID": "s", "NodeID": "x"}],
    )
    assert ["db"] == list(yaml.safe_load(files["a.yml"])["services"])
    for words in (
        "ContainerSpec.Novelty was left out",
        "credential spec",
        "volume data is on h1",
        "replace `node.id==x`",
        "node update h1 --label-add 'a=b c'",
        "A deploy refuses this: a.yml:",
    ):
        assert words in files[TODO]


@pytest.mark.parametrize(("seconds", "text"), [(7_200, "2h"), (90, "90s"), (0.5, "500ms")])
def test_durations_stay_exact(seconds, text):
    assert text == duration(round(seconds * SECOND))


def test_without_a_swarm_the_error_names_the_address(tmp_path, capsys):
    assert 7 == main(["import", "swarm", str(tmp_path / "x"), "-H", f"unix://{tmp_path}/no.sock"])
    assert f"cannot read a swarm at unix://{tmp_path}/no.sock" in capsys.readouterr().err
