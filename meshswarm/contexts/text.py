"""Write settings as TOML: one section, and the whole file of a client context."""

import json
from collections.abc import Iterable, Mapping

from meshswarm.settings import ClusterSection, ManagerRow


def toml_section(name: str, values: Mapping[str, object]) -> str:
    """Return a TOML table.

    Strings and lists of strings are written as in JSON, which is also valid TOML.
    """
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in values.items()]
    return "\n".join([f"[{name}]", *lines, ""])


def context_text(
    cluster: ClusterSection, client: str, key_file: str, managers: Iterable[ManagerRow]
) -> str:
    """Return the file with which the client of this name reaches these managers."""
    rows = [
        {"name": row.name, "address": row.address, "public_key": row.public_key.decode()}
        for row in managers
    ]
    return "\n".join(
        [
            "# How a client reaches the managers, and the key by which they recognise it.\n",
            toml_section("cluster", {"id": cluster.id, "name": cluster.name}),
            toml_section("client", {"name": client, "key_file": key_file}),
            *(toml_section("[managers]", row) for row in rows),
        ]
    )
