"""Match paths against a `.dockerignore` file.

The SDK's matcher is not used: unlike Docker, it ignores case and misses exceptions with wildcards.
"""

import posixpath
import re
from itertools import accumulate

from meshswarm.errors import Invalid

_TOKEN = re.compile(r"\*\*/?|\\.|\[(?:\\.|[^\]\\])+\]|.")
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*", "?": "[^/]"}


class Ignored:
    """The patterns of a file with this `text`. `where` names the file in errors."""

    def __init__(self, text: str, where: str = ".dockerignore") -> None:
        self._rules: list[tuple[re.Pattern[str], bool]] = []
        self._exceptions: list[str] = []
        """The beginning of each exception, up to its first wildcard."""
        for number, line in enumerate(text.splitlines(), 1):
            if line.startswith("#") or not line.strip():
                continue
            is_exception = line.strip().startswith("!")
            pattern = posixpath.normpath(line.strip().removeprefix("!").strip()).lstrip("/")
            try:
                rule = re.compile(_TOKEN.sub(_translated, pattern), re.DOTALL)
            except re.error as error:
                raise Invalid(f"{where}:{number}: `{line:.80}` is not a valid pattern") from error
            self._rules.append((rule, not is_exception))
            if is_exception:
                self._exceptions.append(re.split(r"[*?\[\\]", pattern)[0])

    def __contains__(self, path: str) -> bool:
        """Return whether the last pattern that matches the path or a parent leaves it out."""
        paths = list(accumulate(path.split("/"), posixpath.join))
        rules = reversed(self._rules)
        return next((ignores for rule, ignores in rules if any(map(rule.fullmatch, paths))), False)

    def may_keep_below(self, folder: str) -> bool:
        """Return whether an exception may match something inside an ignored folder."""
        folder += "/"
        return any(one.startswith(folder) or folder.startswith(one) for one in self._exceptions)


def _translated(found: re.Match[str]) -> str:
    token = found[0]
    return token if token.startswith("[") else _WILDCARDS.get(token, re.escape(token[-1]))
