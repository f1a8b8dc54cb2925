"""Sort the commands into the groups of `meshswarm --help`."""

from collections.abc import Mapping
from typing import Any

GROUPS = {
    "Every day": "up down ps logs exec run restart stop start scale rollback ls",
    "Release": "deploy plan git build pull compose import",
    "Look inside": "why status dashboard events top stats port port-forward cp",
    "Set up a cluster": "dev cluster node context client install uninstall",
    "Parts of an app": "stack service job config secret volume network entry image registry",
    "Keep the cluster well": "doctor backup alert prune rebalance simulate journal",
}
"""The commands under each heading, in order. All others follow under `OTHER`."""

OTHER = "Other"


def write_groups(commands: Mapping[str, Any], formatter: Any) -> None:
    """Write the summaries of all commands that are not hidden, in one column across the groups."""
    left = {name: command for name, command in commands.items() if not command.hidden}
    width = max(map(len, left))
    for heading, names in (GROUPS | {OTHER: " ".join(left)}).items():
        found = [(name, left.pop(name)) for name in names.split() if name in left]
        with formatter.section(heading):
            formatter.write_dl(
                [(name.ljust(width), command.get_short_help_str(1_000)) for name, command in found]
            )
