"""Draw a small project, and give the text of its files. Pure."""

import json
from collections.abc import Mapping
from pathlib import PurePosixPath
from random import Random
from typing import Any

from attrs import evolve, field, frozen

from tools.walk.app import IMAGE, POSTGRES_IMAGE, TARGETS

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

VOLUMES = ("media", "cache")
FOLDERS = ("site", "site/inner", "conf")
PAGES = {
    "site/page1": 0o644,
    "site/page2": 0o755,
    "site/inner/page3": 0o644,
    "conf/page4": 0o644,
    "conf/page5": 0o600,
    "site/added/page6": 0o644,
}
"""The files that the folders can have, with their modes. Each has a name of its own."""


@frozen
class Mount:
    """A named volume, a folder of the project or, without a source, an unnamed volume."""

    role: str
    source: str
    target: str
    is_read_only: bool = False

    @property
    def is_folder(self) -> bool:
        """Whether the source is a folder of the project."""
        return self.source in FOLDERS

    @property
    def text(self) -> str:
        """The mount in the short syntax of Compose."""
        source = f"./{self.source}" if self.is_folder else self.source
        return ":".join(filter(None, (source, self.target, "ro" * self.is_read_only)))

    def __repr__(self) -> str:
        return f"{self.role}={self.text}"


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
    opts_out: bool = False
    """Whether the file turns the cluster's default off, with `standby: false` at its top."""
    names_image: bool = False
    """Whether the service that is built also has the key `image`."""
    awaits_migration: bool = True
    migration_restart: str = "no"
    migration_code: int = 0
    mounts: tuple[Mount, ...] = ()
    replicas: Mapping[str, int] = field(factory=dict)
    """The roles for which the file sets a number."""
    pages: Mapping[str, str] = field(factory=dict)
    """The text of those `PAGES` that exist."""
    owner: int = 0
    """The user who owns the pages and their folders."""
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
            needs["migration"] = ("db",)
            needs["web"] += ("migration",) if self.awaits_migration else ()
        return needs | ({"worker": ("web",)} if self.has_worker else {})

    @property
    def has_writable_folder(self) -> bool:
        """Whether some role can write to a folder of the project."""
        return any(mount.is_folder and not mount.is_read_only for mount in self.mounts)

    @property
    def layout(self) -> tuple[bool, ...]:
        """The choices that decide which volumes a standby copies together."""
        volumes = (self.opts_out, self.has_standby, self.has_second_volume)
        return *volumes, self.has_worker, self.has_migration

    def mount_at(self, role: str, path: str) -> Mount | None:
        """Return the mount that has this path of a role's container."""
        above = (x for x in self.mounts if PurePosixPath(path).is_relative_to(x.target))
        return max((x for x in above if x.role == role), key=lambda x: x.target, default=None)

    def edited(self, what: str, path: str = "") -> Project:
        """Return the project after `edit WHAT [PATH]`."""
        if what == "page":
            text = f"{self.pages.get(path, '')}e"
            return evolve(self, pages={**self.pages, path: text})
        if what == "no-page":
            return evolve(self, pages={x: text for x, text in self.pages.items() if x != path})
        if what == "replicas":
            count = 1 if self.replicas.get("web") == 2 else 2
            return evolve(self, replicas={**self.replicas, "web": count})
        value = getattr(self, what)
        changed: Any = not value if isinstance(value, bool) else str(int(value) + 1)
        return evolve(self, **{what: changed})

    def files(self) -> dict[str, str]:
        """Return the text of each file, by its path in the project's folder."""
        document = {
            "name": self.name,
            "services": {self.names[role]: self._service(role) for role in self.needs},
            "volumes": {name: {} for name in ("data", "uploads", *VOLUMES)},
            "secrets": {"word": {"file": "./secret"}},
            **({"x-meshswarm": {"standby": False}} if self.opts_out else {}),
        }
        return {
            "compose.yml": json.dumps(document),
            ".env": f"VARIABLE={self.variable}",
            "src/Dockerfile": f"FROM {IMAGE}\nCOPY version /version\nCOPY version /mnt/b/built",
            "src/version": self.version,
            "settings": self.file,
            "secret": self.secret,
            **self.pages,
        }

    def _service(self, role: str) -> dict[str, Any]:
        conditions = {
            "db": "service_healthy" if self.has_health_check else "service_started",
            "migration": "service_completed_successfully",
            "web": "service_started",
        }
        restart = self.migration_restart if role == "migration" else self.restart
        common: dict[str, Any] = {
            **({"restart": restart} if restart else {}),
            "depends_on": {self.names[x]: {"condition": conditions[x]} for x in self.needs[role]},
            "environment": {"VARIABLE": "${VARIABLE}", "DB": self.names["db"]},
            "deploy": {"update_config": {"monitor": "1s"}, "rollback_config": {"monitor": "1s"}},
        }
        own: dict[str, dict[str, Any]] = {
            "db": self._database(),
            "web": {
                "build": "./src",
                **({"image": f"{self.name}-site:dev"} if self.names_image else {}),
                "ports": [f"${{PUBLISHED-{PORT}:}}80"],
                "volumes": ["./settings:/etc/settings:ro"],
                "secrets": ["word"],
                **({"x-meshswarm": {"http": {"host": HOST}}} if self.has_route else {}),
            },
            "migration": {"image": IMAGE, "command": ["migrate", str(self.migration_code)]},
            "admin": {"image": IMAGE, "profiles": ["tools"]},
            "worker": {"image": IMAGE},
        }
        service = common | own[role]
        if role in self.replicas:
            service["deploy"]["replicas"] = self.replicas[role]
        if mounts := [mount.text for mount in self.mounts if mount.role == role]:
            service["volumes"] = [*service.get("volumes", ()), *mounts]
        return service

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
        has_migration=random.random() < 0.5,
        has_worker=random.random() < 0.3,
        has_standby=random.random() < 0.4,
        has_named_volume=random.random() < 0.85,
        restart=random.choice(("", "always", "unless-stopped", "on-failure")),
        opts_out=random.random() < 0.1,
        names_image=random.random() < 0.3,
        awaits_migration=random.random() < 0.8,
        migration_restart=random.choice(("no", "")),
        mounts=tuple(
            mount
            for role in ("db", "web", "migration", "worker")
            for mount in _drawn_mounts(random, role, chance=0.6 if role == "web" else 0.3)
        ),
        replicas={role: 2 for role in ("web", "worker") if random.random() < 0.4},
        pages={path: "p" for path in PAGES if "added" not in path},
        owner=random.choice((0, 1000)),
    )


def _drawn_mounts(random: Random, role: str, chance: float) -> list[Mount]:
    mounts: list[Mount] = []
    for target in TARGETS:
        # An engine cannot create the place for a mount inside a read-only one.
        is_blocked = any(x.is_read_only and target.startswith(x.target) for x in mounts)
        if random.random() < chance and not is_blocked:
            source = random.choice(("", "", "media", *VOLUMES, *FOLDERS))
            mounts.append(Mount(role, source, target, bool(source) and random.random() < 0.3))
    return mounts
