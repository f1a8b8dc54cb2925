"""Name the test that leaked a descriptor: the collector warns of it during some later test."""

import os
import re

FOLDER = "/proc/self/fd"

UNCLOSED = re.compile(r"ResourceWarning: unclosed .*?\b(?:name|fd)=(\d+)")

_open_since: dict[str, str] = {}


def note_end_of(test: str) -> None:
    """Note the descriptors that this test has left open."""
    listed = os.listdir(FOLDER)  # also has the listing's own descriptor, which is closed by now
    still_open = [container for container in listed if os.path.lexists(f"{FOLDER}/{container}")]
    found = {item: _open_since.get(item, test) for item in still_open}
    _open_since.clear()
    _open_since.update(found)


def origins(failure: str) -> list[str]:
    """Return a line for each unclosed descriptor in the failure that an earlier test opened."""
    named = sorted(set(UNCLOSED.findall(failure)) & _open_since.keys())
    return [f"descriptor {name} was left open by {_open_since[name]}" for name in named]
