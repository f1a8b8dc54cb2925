"""The apps and their projects.

Each folder of `projects/` has the vendor's `compose.yaml`, which stays as it is, and a
`compose.override.yaml` with all that a user adds for the cluster. The shop also has its sources.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import yaml
from attrs import frozen

from tools.apps import clients

PROJECTS = Path(__file__).with_name("projects")
VENDOR_FILE, ADDED_FILE = "compose.yaml", "compose.override.yaml"
SOURCES = "app"


@frozen(kw_only=True)
class App:
    """An app. Its name is also that of its folder and its stack."""

    name: str
    client: type[clients.Client]
    port: int
    """The port on which the app is published under plain Compose."""
    version: str
    """An image or, if the app is built, the last migration that its sources have."""
    next_version: str
    bad_version: str
    plain_override: str = ""
    """An override file that publishes `port`, if the vendor's file does not."""
    never_pauses: bool = False
    """Whether the app has replicas, one of which must answer throughout a release."""

    @property
    def is_built(self) -> bool:
        """Return whether the project has the sources of its image."""
        return (PROJECTS / self.name / SOURCES).is_dir()

    @property
    def domain(self) -> str:
        """Return the name under which the entry serves the app."""
        return f"{self.name}.example.org"

    def text_of(self, file: str) -> str:
        """Return a file of the project."""
        return (PROJECTS / self.name / file).read_text()

    def images(self) -> set[str]:
        """Return the images that any version of the app pulls, also as the base of a build."""
        files = map(self._vendor_file, (self.version, self.next_version, self.bad_version))
        services = (x for file in files for x in yaml.safe_load(file)["services"].values())
        dockerfile = self.text_of(f"{SOURCES}/Dockerfile") if self.is_built else ""
        bases = re.findall(r"^FROM (\S+)", dockerfile, re.MULTILINE)
        return {*bases, *(service["image"] for service in services if "build" not in service)}

    def write(self, folder: Path, version: str) -> None:
        """Write the vendor's file and the sources of this version, in place of earlier ones."""
        folder.mkdir(parents=True, exist_ok=True)
        (folder / VENDOR_FILE).write_text(self._vendor_file(version))
        if self.is_built:
            shutil.copytree(PROJECTS / self.name / SOURCES, folder / SOURCES, dirs_exist_ok=True)
            for migration in (folder / SOURCES).glob("*/migrations/0*.py"):
                if migration.stem > version:
                    migration.unlink()

    def _vendor_file(self, version: str) -> str:
        return self.text_of(VENDOR_FILE).replace(f"image: {self.version}\n", f"image: {version}\n")


APPS = (
    App(
        name="wordpress",
        client=clients.WordPress,
        port=8080,
        version="wordpress:6",
        next_version="wordpress:6-next",
        bad_version="wordpress:6-bad",
    ),
    App(
        name="redmine",
        client=clients.Redmine,
        port=8081,
        version="redmine:6",
        next_version="redmine:6-next",
        bad_version="redmine:6-bad",
    ),
    App(
        name="gitea",
        client=clients.Gitea,
        port=3000,
        version="gitea/gitea:1.25.4",
        next_version="gitea/gitea:1.25.5",
        bad_version="gitea/gitea:1.25.5-bad",
    ),
    App(
        name="shop",
        client=clients.Shop,
        port=8082,
        version="0001_initial",
        next_version="0002_index",
        bad_version="0003_unique",
        plain_override="services: {web: {ports: ['8082-8083:8000']}}\n",
        never_pauses=True,
    ),
)


def lines_added(vendor: str, added: str) -> int:
    """Return how many lines a user would write to put the override file into the vendor's file.

    Comments do not count, nor do keys that only lead to a place in the vendor's file.
    """
    root = yaml.compose(added, yaml.SafeLoader)
    return len(set(_new_lines(root, yaml.safe_load(vendor)))) if root else 0


def _new_lines(node: yaml.Node, known: object) -> Iterator[int]:
    """Yield the lines with values, and those with keys that the vendor's value `known` lacks."""
    if isinstance(node, yaml.MappingNode):
        siblings = known if isinstance(known, dict) else {}
        for key, value in node.value:
            if key.value not in siblings:
                yield key.start_mark.line
            yield from _new_lines(value, siblings.get(key.value))
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _new_lines(item, None)
    else:
        last = node.end_mark.line - (node.end_mark.column == 0)  # a block ends on the next line
        yield from range(node.start_mark.line, last + 1)
