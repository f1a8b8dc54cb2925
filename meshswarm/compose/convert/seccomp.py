"""Read seccomp profiles: a service names a file, and an engine needs its content."""

import json
from collections.abc import Callable, Mapping
from typing import Any

from meshswarm.compose.attributes import value_types
from meshswarm.compose.attributes.located_value import Section
from meshswarm.compose.diagnostics import Unfit

_WORDS = ("unconfined", "builtin")
"""The profiles that an engine knows by name."""


def with_profiles(
    service: Section, options: Mapping[str, Any], read: Callable[[str], bytes | None]
) -> Mapping[str, Any]:
    """Return the options with the content of seccomp profiles in place of the files' names."""
    if "security_opt" not in options:
        return options
    found = [_content(service, option, read) for option in options["security_opt"]]
    return {**options, "security_opt": found}


def _content(service: Section, option: str, read: Callable[[str], bytes | None]) -> str:
    name, given = option[:7], option[8:]
    if name != "seccomp" or option[7:8] not in ("=", ":") or given in _WORDS:
        return option
    place = service.at("security_opt")
    try:
        data = read(value_types.host_path(place, given))
        if data is None:
            place.cannot_run(f"there is no seccomp profile `{given:.80}`")
            return option
        return f"seccomp={json.dumps(json.loads(data), separators=(',', ':'))}"
    except (OSError, Unfit, ValueError) as error:
        place.cannot_run(f"the seccomp profile `{given:.80}` cannot be read: {error}")
        return option
