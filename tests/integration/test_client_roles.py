"""Clients with fewer rights, as their settings give them, at the command line."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from meshswarm.mesh import keys
from tests.support.dev import eventually, process_service
from tests.support.hosts import NAMES, Hosts, hosts_of_one_machine
from tests.support.patience import PATIENCE_S
from tools.bench.lab import command

pytestmark = pytest.mark.slow

RIGHTS = {"viewer": 'role = "view"', "shopper": 'role = "deploy"\nstacks = ["shop"]'}


def add_clients(hosts: Hosts) -> None:
    """Write a context for each client, and its key into the files of the managers."""
    context = (hosts.directory / "client.toml").read_text()
    for client, rights in RIGHTS.items():
        pair = keys.generate()
        keys.save(pair, hosts.directory / f"{client}.key")
        (hosts.directory / f"{client}.toml").write_text(
            context.replace("client.key", f"{client}.key")
        )
        for name in NAMES:
            with (hosts.directory / f"{name}.toml").open("a") as file:
                public = pair.public.decode()
                file.write(f'\n[[clients]]\nname = "{client}"\npublic_key = "{public}"\n{rights}\n')


def test_each_client_may_do_what_its_role_says(tmp_path: Path) -> None:
    with hosts_of_one_machine(tmp_path, add_clients) as hosts:
        hosts.dev.deploy(process_service(replicas=1), name="bank")
        compose = tmp_path / "compose.yml"
        compose.write_text(process_service(replicas=1))

        def as_(client: str, *arguments: str) -> tuple[int, str]:
            done = hosts.dev.try_("--context", str(tmp_path / f"{client}.toml"), *arguments)
            return done.returncode, done.stderr

        for look in (
            ("ps",),
            ("logs", "bank_web"),
            ("why", "bank_web"),
            ("events",),
            ("config", "ls"),
        ):
            assert 0 == as_("viewer", *look)[0], look
        for change in (
            ("deploy", "-p", "shop", str(compose)),
            ("service", "scale", "bank_web=2"),
            ("exec", "bank_web", "--", "true"),
            ("secret", "ls"),
        ):
            code, said = as_("viewer", *change)
            assert 4 == code, change
            assert "needs the role deploy, and viewer has the role view" in said

        deploy = ("deploy", "-p", "shop", str(compose))
        code, said = as_("shopper", *deploy)
        assert (4, True) == (code, "shop_web has power over its host (process)" in said)
        hosts.dev.run(*shlex.split(said.partition("grants it with: meshswarm ")[2]))
        eventually(lambda: as_("shopper", *deploy)[0] == 0)
        assert 0 == as_("shopper", "exec", "shop_web", "--", "true")[0]
        for change in (("service", "scale", "bank_web=2"), ("exec", "bank_web", "--", "true")):
            code, said = as_("shopper", *change)
            assert (5, True) == (code, "no service" in said), change
        code, said = as_("shopper", "node", "drain", "a")
        assert 4 == code
        assert "needs the role admin" in said


def test_revoking_a_client_ends_its_open_connections(tmp_path: Path) -> None:
    with hosts_of_one_machine(tmp_path) as hosts:
        added = hosts.dev.run("client", "add", "anna", "--role", "view")
        own = {**os.environ, "XDG_CONFIG_HOME": str(tmp_path / "anna")}
        own.pop("MESHSWARM_CONTEXT", None)
        _, *arguments = added.split()
        subprocess.run(command(*arguments), env=own, check=True)
        context = str(tmp_path / "anna/meshswarm/contexts/meshswarm.toml")
        with subprocess.Popen(
            command("--context", context, "node", "ls", "--watch"),
            env=own,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as watch:
            assert watch.stdout is not None
            assert "NAME" in watch.stdout.readline()
            hosts.dev.run("client", "revoke", "anna")
            assert "the key of anna was removed" in watch.communicate(timeout=PATIENCE_S)[1]
            assert 4 == watch.returncode
        by = [(row["by"], row["words"]) for row in hosts.dev.rows("cluster", "log")]
        assert ("client", "remove member anna") in by
