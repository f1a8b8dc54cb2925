"""The reference of settings: the comments of config/node.toml as tables."""

import re
from pathlib import Path

NODE_TOML = Path(__file__).parents[2] / "config" / "node.toml"

EXPLAINED = {
    "cluster": "The cluster that the node belongs to.",
    "node": "The node itself.",
    "mesh": "The network between the nodes.",
    "raft": "The replicated log of the managers. All managers should have the same values.",
    "liveness": "When a silent node counts as down. Use the same values on all managers.",
    "scheduling": "Where tasks run.",
    "agent": "How the node runs tasks.",
    "network": "How tasks reach those on other hosts.",
    "http": "The HTTP server of a manager.",
    "store": "The disk of the replicated log.",
    "log": "What the node writes about itself.",
    "peers": "One table for each node of the cluster. The list is the same on every node.",
    "clients": (
        "One table for each key that may use the cluster, the same on every manager. The leader "
        "adds the new keys of its own file to the cluster, so restart all managers. After that, "
        "changing or deleting a table has no effect: use `meshswarm client add NAME --role view "
        "--key KEY` or `meshswarm client revoke NAME`."
    ),
}


def markdown() -> str:
    """Return a table for each section.

    :raises KeyError: if a section is not explained here.
    """
    parts: dict[str, list[str]] = {}
    brackets: dict[str, str] = {}
    comment: list[str] = []
    section = ""
    for line in NODE_TOML.read_text(encoding="utf-8").splitlines():
        if line.startswith("#"):
            comment.append(line.removeprefix("#").strip())
            continue
        if heading := re.fullmatch(r"\[+(\w+)\]+", line):
            section = heading[1]
            brackets[section] = line
        elif " = " in line and comment:
            key, _, default = line.partition(" = ")
            cells = f"`{key}`", _default(section, default), " ".join(comment).replace("|", "\\|")
            parts.setdefault(section, []).append(f"| {' | '.join(cells)} |")
        comment = []
    return "\n".join(_table(brackets[name], name, rows) for name, rows in parts.items())


def _default(section: str, value: str) -> str:
    """Return the default as the page shows it; what each file must set has none."""
    if section in ("peers", "clients"):
        return f"`{value}`" if value in ('"manager"', '"admin"', "[]") else "-"
    return f"`{value}`" if value not in ('"example"', '"node1"') else "-"


def _table(heading: str, section: str, rows: list[str]) -> str:
    lines = [f"## `{heading}`", "", EXPLAINED[section], ""]
    return "\n".join([*lines, "| Setting | Default | Meaning |", "| --- | --- | --- |", *rows, ""])
