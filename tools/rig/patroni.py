"""Debian's Patroni on etcd, as a peer for benchmarks: synchronous, with its default timeouts."""

import json
import os
import shutil
from collections.abc import Collection, Sequence
from pathlib import Path

from tools.rig import packages, postgres
from tools.rig.rig import Rig

PORT = 5440

LIBRARIES = (
    *("click", "dateutil", "dnspython", "etcd", "prettytable", "psutil", "psycopg2", "six"),
    *("urllib3", "wcwidth", "yaml"),
)

_AS_NOBODY = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups")


def installed() -> Path:
    """Return the folder with the programs. The first call downloads them, which no rig can."""
    names = ("patroni", "etcd-server", "libpq5", *(f"python3-{library}" for library in LIBRARIES))
    return packages.from_debian("patroni", names)


class Patroni:
    """etcd on all these hosts, and PostgreSQL on the first two, as plain processes."""

    def __init__(self, rig: Rig, hosts: Sequence[str]) -> None:
        self._rig, self._hosts = rig, hosts
        self._root, self._folder = installed(), rig.scratch / "patroni"
        self._folder.mkdir()
        shutil.chown(self._folder, "nobody")
        for folder in (rig.scratch, self._root):
            folder.chmod(0o755)

    def start(self, hosts: Collection[str]) -> None:
        """Start the programs of these hosts."""
        root, environment = self._root / "usr", {"PATH": f"{postgres.HOME}/bin:{os.defpath}"}
        environment["PYTHONPATH"] = str(root / "lib/python3/dist-packages")
        environment["LD_LIBRARY_PATH"] = str(next(root.glob("lib/*-linux-*")))
        for host in hosts:
            (file := self._folder / f"{host}.yml").write_text(json.dumps(self._settings(host)))
            commands = [(f"{root}/bin/etcd", *self._etcd_options(host))]
            if host in self._hosts[:2]:
                commands.append(("/usr/bin/python3", "-m", "patroni", str(file)))
            with (self._folder / f"{host}.log").open("ab") as log:
                for command in commands:
                    self._rig.spawn(host, (*_AS_NOBODY, *command), log, environment=environment)

    def _etcd_options(self, host: str) -> list[str]:
        address = self._rig.address
        peers = ",".join(f"{other}=http://{address(other)}:2380" for other in self._hosts)
        return [
            *(f"--name={host}", f"--data-dir={self._folder / host}.etcd"),
            f"--initial-cluster={peers}",
            *(
                f"--{x}-peer-urls=http://{address(host)}:2380"
                for x in ("listen", "initial-advertise")
            ),
            *(f"--{x}-client-urls=http://{address(host)}:2379" for x in ("listen", "advertise")),
        ]

    def _settings(self, host: str) -> dict[str, object]:
        own, places = self._rig.address(host), ("listen", "connect_address")
        return {
            "scope": "bench",
            "name": host,
            "restapi": dict.fromkeys(places, f"{own}:8008"),
            "etcd3": {"hosts": [f"{self._rig.address(other)}:2379" for other in self._hosts]},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"synchronous_mode": True},
                "pg_hba": ["host all all all trust", "host replication all all trust"],
            },
            "postgresql": {
                **dict.fromkeys(places, f"{own}:{PORT}"),
                "data_dir": str(self._folder / host),
                "pgpass": f"{self._folder / host}.pgpass",
                "parameters": {"unix_socket_directories": ""},
                "remove_data_directory_on_diverged_timelines": True,
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator", "password": "bench"},
                },
            },
        }

    def primary(self) -> str | None:
        """Return the host of the primary, once it has a synchronous standby."""
        synchronous = "select 1 from pg_stat_replication where sync_state = 'sync'"
        answers = {x: postgres.query(self._rig.address(x), synchronous, PORT) for x in self._hosts}
        return next((host for host, answer in answers.items() if answer), None)
