"""The apps and their projects.

Each folder of `projects/` has the vendor's `compose.yaml`, which stays as it is, and a
`compose.override.yaml` with all that a user adds for the cluster.
"""

from collections.abc import Iterator
from pathlib import Path

import yaml
from attrs import frozen

from tools.apps import clients

PROJECTS = Path(__file__).with_name("projects")
VENDOR_FILE, ADDED_FILE = "compose.yaml", "compose.override.yaml"


@frozen(kw_only=True)
class App:
    """An app. Its name is also that of its folder and its stack."""

    name: str
    client: type[clients.Client]
    port: int
    """The port that the vendor's file publishes."""
    image: str
    next_image: str
    bad_image: str

    @property
    def domain(self) -> str:
        """Return the name under which the entry serves the app."""
        return f"{self.name}.example.org"

    def text_of(self, file: str) -> str:
        """Return a file of the project."""
        return (PROJECTS / self.name / file).read_text()

    def vendor_file(self, image: str) -> str:
        """Return the vendor's file with this image in place of the app's first one."""
        return self.text_of(VENDOR_FILE).replace(f"image: {self.image}\n", f"image: {image}\n")


APPS = (
    App(
        name="wordpress",
        client=clients.WordPress,
        port=8080,
        image="wordpress:6",
        next_image="wordpress:6-next",
        bad_image="wordpress:6-bad",
    ),
    App(
        name="redmine",
        client=clients.Redmine,
        port=8081,
        image="redmine:6",
        next_image="redmine:6-next",
        bad_image="redmine:6-bad",
    ),
    App(
        name="gitea",
        client=clients.Gitea,
        port=3000,
        image="gitea/gitea:1.25.4",
        next_image="gitea/gitea:1.25.5",
        bad_image="gitea/gitea:1.25.5-bad",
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
