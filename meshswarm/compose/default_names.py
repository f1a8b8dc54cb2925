"""The default names of a project's files and of its stack, apart from the reader of YAML."""

import re

NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""The default names of a project's file, in the order in which they are tried."""

OVERRIDES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
"""The override files that are read by default."""


def normalised(directory: str) -> str:
    """Return the stack name that Compose makes from the name of a directory. It may be empty."""
    return re.sub(r"[^a-z0-9_-]", "", directory.lower()).lstrip("_-")
