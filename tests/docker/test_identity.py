"""With a real engine: a first `up` builds, a migration runs once, and host names last."""

import secrets

import pytest

from tests.support.dev import dev_cluster, eventually
from tests.support.docker_engine import IMAGE

pytestmark = [pytest.mark.docker, pytest.mark.slow]

COMPOSE = """
x-app: &app
  build: {{dockerfile_inline: "FROM {base}\\nLABEL test={image}", network: none}}
  image: {image}
  pull_policy: never
  stop_grace_period: 0s
services:
  migrate:
    <<: *app
    command: [sh, -c, "echo run >>/d/runs; sed 1d /d/runs | grep run || {{ echo oops; exit 3; }}"]
    volumes: [data:/d]
  broker:
    <<: *app
    command: [sh, -c, "hostname >>/d/names; exec sleep 600"]
    init: true
    restart: always
    volumes: [data:/d]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
  peer: {{image: {image}, pull_policy: never, command: sleep 600, stop_grace_period: 0s}}
volumes: {{data: }}
"""


@pytest.mark.covered_by(
    "tests/cli/volumes/test_identity.py::test_replicas_have_names_of_their_own_that_outlast_their_history",
    "tests/actions/test_own_builds.py::test_a_missing_image_is_built_once_for_all_services_that_name_it",
)
def test_an_app_is_built_migrated_once_and_keeps_its_host_name(tmp_path, ground):
    stack = f"id{secrets.token_hex(4)}"
    file = tmp_path / "compose.yml"
    file.write_text(COMPOSE.format(base=IMAGE, image=f"{stack}-app"))
    (tmp_path / ".dockerignore").write_text("*")
    up = ("up", "-d", "-f", str(file), "-p", stack, "--timeout", "200")
    with dev_cluster(tmp_path, "--nodes", "1") as dev:

        def shell(service, script):
            return dev.try_("exec", f"{stack}_{service}", "--", "sh", "-c", script).stdout.split()

        try:
            failed = dev.try_(*up, timeout_s=240)
            assert (1, 1) == (failed.returncode, failed.stderr.count("building ")), failed.stderr
            assert "exit code 3, last line: oops" in failed.stderr
            again = dev.try_(*up, timeout_s=240)
            assert (0, False) == (again.returncode, "building" in again.stderr), again.stderr
            shell("broker", "killall sleep")
            eventually(lambda: len(shell("broker", "cat /d/names")) == 2)
            dev.run("service", "restart", f"{stack}_broker")
            name, address = shell("broker", "hostname; hostname -i")
            assert [name] * 3 + ["run"] * 2 == shell("broker", "cat /d/names /d/runs")
            assert f"({address}):" in shell("peer", f"ping -c1 -W1 {name}")
        finally:
            dev.try_("down", "-v", "--yes", "-p", stack)
            for image_id in ground.client.api.images(filters={"label": f"test={stack}-app"}):
                ground.client.api.remove_image(image_id["Id"], force=True)
