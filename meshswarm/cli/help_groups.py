"""Sort the commands into the groups of `meshswarm --help`."""

from collections.abc import Mapping
from typing import Any

GROUPS = {
    "Every day": "up down ps logs exec run restart stop start scale rollback ls",
    "Release": "plan git",
    "Look inside": "status why top dashboard",
    "Keep a cluster": "dev cluster node volume backup doctor help",
}
"""The commands of the first screen under each heading, in order."""

OTHER_NAMES = {
    "deploy": "up -d --remove-orphans",
    "stats": "top",
    **{f"{group} ps": "ps" for group in ("service", "stack", "node")},
    **{f"{group} logs": "logs" for group in ("service", "stack")},
    **{f"{group} rollback": "rollback" for group in ("service", "stack")},
    "volume aside": "backup ls",
    "volume backups": "backup ls",
    "volume restore": "backup restore",
}
"""The hidden commands, each with the command that the manual teaches in its place."""

OTHER = "Other"


def write_groups(commands: Mapping[str, Any], formatter: Any, *, is_whole: bool = False) -> None:
    """Write the summaries of the first screen, or of all commands, in one column."""
    left = {name: command for name, command in commands.items() if name not in OTHER_NAMES}
    width = max(map(len, left))
    for heading, names in (GROUPS | ({OTHER: " ".join(sorted(left))} if is_whole else {})).items():
        found = [(name, left.pop(name)) for name in names.split() if name in left]
        with formatter.section(heading):
            formatter.write_dl(
                [(name.ljust(width), command.get_short_help_str(1_000)) for name, command in found]
            )
    if is_whole:
        with formatter.section("Other names, which keep working"):
            formatter.write_dl(list(OTHER_NAMES.items()))
    else:
        formatter.write("\n`meshswarm help --all` lists the other commands.\n")
