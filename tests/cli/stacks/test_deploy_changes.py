"""What a deploy changes: told before it is done, and nothing that the file does not speak of."""

import json
from pathlib import Path

import pytest

from meshswarm.cli.main import main
from meshswarm.errors import Unavailable
from tests.support.fake_cluster import FakeClient, cluster_of, running

Capture = pytest.CaptureFixture[str]

COMPOSE = """services:
  api: {image: "shop:1", environment: {PASSWORD: secret}}
  web: {image: "web:1"}
"""


@pytest.fixture
def client() -> FakeClient:
    return FakeClient(cluster_of("n1"))


def deploy(client: FakeClient, directory: Path, text: str, *arguments: str) -> int:
    file = directory / "compose.yml"
    file.write_text(text)
    return main(["deploy", str(file), "--name", "shop", *arguments], client.connect)


def replicas(client: FakeClient) -> int:
    return client.view.find_service("shop_api").spec.replicas


def test_a_file_without_replicas_keeps_what_scale_has_set(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    assert deploy(client, tmp_path, COMPOSE, "-d") == 0
    assert main(["service", "scale", "shop_api=5", "-d"], client.connect) == 0
    capsys.readouterr()
    assert deploy(client, tmp_path, COMPOSE.replace("shop:1", "shop:2"), "-d") == 0
    assert replicas(client) == 5
    assert "replicas" not in capsys.readouterr().err


@pytest.mark.parametrize("two", ["deploy: {replicas: 2}", "scale: 2"])
def test_a_file_with_another_number_of_replicas_counts_and_says_so(
    client: FakeClient, tmp_path: Path, capsys: Capture, two: str
) -> None:
    assert deploy(client, tmp_path, COMPOSE, "-d") == 0
    assert main(["service", "scale", "shop_api=5", "-d"], client.connect) == 0
    capsys.readouterr()
    text = COMPOSE.replace('image: "shop:1"', f'image: "shop:1", {two}')
    assert deploy(client, tmp_path, text, "-d") == 0
    assert replicas(client) == 2
    assert "shop_api: replicas 5 -> 2, as the file says\n" in capsys.readouterr().err


def test_a_global_service_that_becomes_replicated_begins_with_one(
    client: FakeClient, tmp_path: Path
) -> None:
    everywhere = COMPOSE.replace('image: "shop:1"', 'image: "shop:1", deploy: {mode: global}')
    assert deploy(client, tmp_path, everywhere, "-d") == 0
    assert deploy(client, tmp_path, COMPOSE, "-d") == 0
    assert replicas(client) == 1


def test_a_dry_run_tells_what_would_change(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    assert deploy(client, tmp_path, COMPOSE, "-d") == 0
    proposed = len(client.proposed)
    capsys.readouterr()
    changed = COMPOSE.replace("shop:1", "shop:2").replace("secret", "other")
    assert deploy(client, tmp_path, changed, "--dry-run") == 0
    assert capsys.readouterr().out.splitlines() == [
        "shop_api: image shop:1 -> shop:2, environment PASSWORD changed",
        "1 other unchanged",
    ]
    assert deploy(client, tmp_path, changed, "--dry-run", "-o", "name") == 0
    assert capsys.readouterr().out == "shop_api\n"
    added = COMPOSE.replace("  web:", "  new:")
    assert deploy(client, tmp_path, added, "--dry-run") == 0
    assert capsys.readouterr().out.splitlines() == [
        "shop_new: created",
        "shop_web: removed",
        "1 other unchanged",
    ]
    assert deploy(client, tmp_path, COMPOSE, "--dry-run") == 0
    assert capsys.readouterr().out == "nothing would change: 2 services as the file says\n"
    assert len(client.proposed) == proposed


def test_a_dry_run_sees_other_content_of_a_config(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    text = """
services: {api: {image: "shop:1", configs: [settings], secrets: [key]}}
configs: {settings: {content: one}}
secrets: {key: {content: k}}
"""
    assert deploy(client, tmp_path, text, "--dry-run") == 0
    assert capsys.readouterr().out == "shop_api: created\n"
    assert deploy(client, tmp_path, text, "-d") == 0
    capsys.readouterr()
    assert deploy(client, tmp_path, text, "--dry-run") == 0
    assert capsys.readouterr().out == "nothing would change: 1 service as the file says\n"
    assert deploy(client, tmp_path, text.replace("one", "two"), "--dry-run") == 0
    assert capsys.readouterr().out == "shop_api: config shop_settings changed\n"


def test_a_dry_run_without_a_cluster_still_checks_the_file(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    client.unreachable = Unavailable("no manager could answer within 10 s")
    assert deploy(client, tmp_path, COMPOSE, "--dry-run") == 0
    out, err = capsys.readouterr()
    assert out == "shop_api: 1 replica\nshop_web: 1 replica\n"
    assert "not compared with a cluster: no manager could answer" in err


def test_a_dry_run_of_what_the_cluster_refuses_fails(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    text = """services: {api: {image: "shop:1", configs: [settings]}}
configs: {settings: {external: true}}
"""
    assert deploy(client, tmp_path, text, "--dry-run") == 5
    assert "settings" in capsys.readouterr().err


def test_what_completes_is_told_as_completed(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    client.on_change = running
    text = """services:
  web: {x-meshswarm: {runtime: process}, command: [serve]}
  migrate:
    x-meshswarm: {runtime: process}
    command: [finish]
    deploy: {restart_policy: {condition: on-failure}}
"""
    assert deploy(client, tmp_path, text) == 0
    assert capsys.readouterr().err.splitlines()[-3] == (
        "stack shop runs as the file says (stack revision 1); shop_migrate has completed"
    )


def test_a_simulated_deploy_keeps_the_replicas_as_a_real_one_does(
    client: FakeClient, tmp_path: Path, capsys: Capture
) -> None:
    client.on_change = running
    text = "services: {api: {x-meshswarm: {runtime: process}, command: [serve]}}"
    assert deploy(client, tmp_path, text) == 0
    assert main(["service", "scale", "shop_api=3"], client.connect) == 0
    capsys.readouterr()
    arguments = ["simulate", "--deploy", str(tmp_path / "compose.yml"), "--name", "shop"]
    assert main([*arguments, "-o", "json"], client.connect) == 0
    assert json.loads(capsys.readouterr().out)["timeline"] == [], "nothing changes"
