"""An installation that `docker compose` has run comes along to a real cluster with an engine."""

import hashlib
import os
import secrets
from contextlib import closing

import docker
import pytest

from tests.support.dev import dev_cluster, eventually
from tests.support.docker_engine import IMAGE

pytestmark = [
    pytest.mark.docker,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away"),
]

RUNS = f"image: '{IMAGE}', command: [sleep, '600'], stop_grace_period: 0s"
TEXT = f"""
services:
  db: {{{RUNS}, user: '999:998', volumes: ['./postgres:/data', './empty:/bin/inner']}}
  web:
    {{{RUNS}, volumes: ['./postgres/base:/base', './model.bin:/model.bin:ro', './maps:/maps:ro']}}
"""


def test_an_installation_comes_along_with_owners_and_links(tmp_path):
    stack, data = f"t{secrets.token_hex(4)}", os.urandom(10 << 20)
    digest = hashlib.sha256(data).hexdigest()
    for folder in ("postgres/base", "empty", "maps"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "postgres/base/1").write_bytes(data)
    (tmp_path / "postgres/same").hardlink_to(tmp_path / "postgres/base/1")
    (tmp_path / "postgres/link").symlink_to("base/1")
    for path in ("model.bin", "maps/a"):
        (tmp_path / path).write_bytes(data[: 2 << 20])
    for path, mode in {"postgres": 0o700, "postgres/base/1": 0o600, "empty": 0o2770}.items():
        os.chown(tmp_path / path, 999, 998)
        (tmp_path / path).chmod(mode)
    (tmp_path / "compose.yml").write_text(TEXT)
    deploying = ("deploy", str(tmp_path), "-p", stack, "--resolve-image", "never")

    def shell(service, command):
        return dev.run("exec", f"{stack}_{service}", "--", "sh", "-c", command).split()

    def copies():
        mine = {"label": f"io.meshswarm.cluster={cluster}"}
        return [
            volume
            for volume in engine.volumes.list(filters=mine)
            if "meshswarm-files" in volume.name
        ]

    with closing(docker.from_env(use_context=False)) as engine, dev_cluster(tmp_path) as dev:
        old = engine.containers.run(
            IMAGE, "sleep 600", volumes=[f"{tmp_path}/postgres:/d"], detach=True, network="none"
        )
        try:
            refused = dev.try_(*deploying)
        finally:
            old.remove(force=True)
        assert f"./postgres is in use by the running container {old.name}" in refused.stderr
        done = dev.try_(*deploying, "--timeout", "200", timeout_s=240)
        assert done.returncode == 0, done.stderr
        assert "the data of ./postgres lies in the volume" in done.stderr
        owners = shell("db", "stat -c %u:%g,%a,%h /data/same; stat -c %u:%g,%a /data /bin/inner")
        assert ["999:998,600,2", "999:998,700", "999:998,2770"] == owners
        assert digest == shell("db", "sha256sum /data/link; echo new >/data/base/1")[0]
        assert ["new", "2097152", "2097152"] == shell(
            "web", "cat /base/1; stat -c %s /m*.bin /maps/a"
        )
        (tmp_path / "model.bin").write_bytes(data[: 3 << 20])
        (tmp_path / "postgres/base/2").write_bytes(data[: 5 << 20])
        dev.run(*deploying, "--timeout", "200", timeout_s=240)
        assert ["new", "3145728", "5242880", "1", "2"] == shell(
            "web", "cat /base/1; stat -c %s /model.bin /base/2; ls -A /base"
        )
        [web] = engine.containers.list(filters={"name": f"{stack}_web"})
        cluster = web.labels["io.meshswarm.cluster"]
        assert copies()
        dev.run("stack", "rm", stack)
        eventually(lambda: not copies())
        for volume in engine.volumes.list(filters={"name": stack}):
            volume.remove()
