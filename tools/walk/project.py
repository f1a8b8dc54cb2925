"""Draw a small project, and give the text of its files. Pure."""

import json
from collections.abc import Mapping
from random import Random
from typing import Any

from attrs import frozen

from tools.walk.app import IMAGE, POSTGRES_IMAGE

PORT = 8080
"""The published port of the web service."""

HOST = "walk.test"
"""The name under which the entry serves the web service."""

BAD = "bad"
"""The version of the sources with which the app ends at once."""

PROJECTS = ("shop", "my_app", "a-b--c", "2nd", "telemetry-on-premises")
NAMES = {
    "db": ("db", "DB", "data_base", "pg.main", "z-store"),
    "web": ("web", "app", "3.1", "front_end", "gateway-for-the-hourly-rollups-of-all-warehouses"),
    "migration": ("migrate", "init.db", "0"),
    "admin": ("admin", "_tools", "Debug"),
    "worker": ("worker", "web-2", "queue__1", "true"),
}
"""The names that each role can get. Compose accepts them all."""


@frozen(kw_only=True)
class Project:
    """A database, a web service that is built, and some services around them."""

    name: str
    names: Mapping[str, str]
    """The name of each role's service."""
    has_health_check: bool
    has_migration: bool
    has_worker: bool
    has_standby: bool
    has_named_volume: bool
    has_second_volume: bool = False
    runs_postgres: bool = False
    has_auto: bool = False
    """Whether the file has the line `standby: auto`."""
    has_route: bool = False
    restart: str
    version: str = "1"
    variable: str = "1"
    file: str = "1"
    secret: str = "1"

    @property
    def needs(self) -> dict[str, tuple[str, ...]]:
        """The roles in the file, each with the roles on which it depends."""
        needs: dict[str, tuple[str, ...]] = {"db": (), "web": ("db",), "admin": ("db",)}
        if self.has_migration:
            needs |= {"migration": ("db",), "web": ("db", "migration")}
        return needs | ({"worker": ("web",)} if self.has_worker else {})

    def files(self) -> dict[str, str]:
        """Return the text of each file, by its path in the project's folder."""
        document = {
            "name": self.name,
            "services": {self.names[role]: self._service(role) for role in self.needs},
            "volumes": {"data": {}, "uploads": {}},
            "secrets": {"word": {"file": "./secret"}},
            **({"x-meshswarm": {"standby": "auto"}} if self.has_auto else {}),
        }
        return {
            "compose.yml": json.dumps(document),
            ".env": f"VARIABLE={self.variable}",
            "src/Dockerfile": f"FROM {IMAGE}\nCOPY version /version",
            "src/version": self.version,
            "settings": self.file,
            "secret": self.secret,
        }

    def _service(self, role: str) -> dict[str, Any]:
        conditions = {
            "db": "service_healthy" if self.has_health_check else "service_started",
            "migration": "service_completed_successfully",
            "web": "service_started",
        }
        common = {
            **({"restart": self.restart} if self.restart else {}),
            "depends_on": {self.names[x]: {"condition": conditions[x]} for x in self.needs[role]},
            "environment": {"VARIABLE": "${VARIABLE}", "DB": self.names["db"]},
            "deploy": {"update_config": {"monitor": "1s"}, "rollback_config": {"monitor": "1s"}},
        }
        own: dict[str, dict[str, Any]] = {
            "db": self._database(),
            "web": {
                "build": "./src",
                "ports": [f"${{PUBLISHED-{PORT}:}}80"],
                "volumes": ["./settings:/etc/settings:ro"],
                "secrets": ["word"],
                **({"x-meshswarm": {"http": {"host": HOST}}} if self.has_route else {}),
            },
            "migration": {"image": IMAGE, "command": ["facts"], "restart": "no"},
            "admin": {"image": IMAGE, "profiles": ["tools"]},
            "worker": {"image": IMAGE},
        }
        return common | own[role]

    def _database(self) -> dict[str, Any]:
        volumes = ["data:/data" if self.has_named_volume else "/data"]
        volumes += ["uploads:/uploads"] if self.has_second_volume and not self.runs_postgres else []
        image = POSTGRES_IMAGE if self.runs_postgres else IMAGE
        service: dict[str, Any] = {"image": image, "environment": {}, "volumes": volumes}
        if self.has_health_check:
            service["healthcheck"] = {"test": ["CMD", "pidof", "httpd"], "interval": "2s"}
            service["healthcheck"] |= {"start_period": "1m"} if self.runs_postgres else {}
        if self.has_standby and self.has_named_volume:
            service["x-meshswarm"] = {
                "volumes": {"standby": "postgres" if self.runs_postgres else True}
            }
        return service


def drawn_project(random: Random) -> Project:
    """Return a project. About half of its names are odd."""

    def one_of(names: tuple[str, ...]) -> str:
        return random.choice(names) if random.random() < 0.6 else names[0]

    return Project(
        name=one_of(PROJECTS),
        names={role: one_of(names) for role, names in NAMES.items()},
        has_health_check=random.random() < 0.4,
        has_migration=random.random() < 0.4,
        has_worker=random.random() < 0.3,
        has_standby=random.random() < 0.4,
        has_named_volume=random.random() < 0.85,
        restart=random.choice(("", "always", "unless-stopped", "on-failure")),
    )
