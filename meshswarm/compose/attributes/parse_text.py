"""Parse values that are written as strings: durations, sizes, command lines, constraints, signals.

Each function returns the value of the string, or raises `Unfit` with a sentence.
"""

import math
import re

from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.model import placement_text
from meshswarm.model.service import Constraint, RestartCondition

MAX_DURATION_S = 1e9
"""The longest duration: some 31 years."""

MAX_SIZE_BYTES = 2**62
"""The largest size."""

LEAST_SUSPICIOUS = 1 << 20
"""Fewer bytes of memory than this were probably meant as MiB."""

LEAST_MEMORY_BYTES = 6 << 20
"""The smallest memory limit that container engines accept."""

MAX_MISSING = 1_000_000
"""The largest number of tasks that may be missing."""

_SECONDS = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0,
    "m": 60.0, "h": 3600.0, "d": 86400.0, "w": 604800.0,
}  # fmt: skip
_DURATION_PART = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|μs|ms|[smhdw])")
_SIZE = re.compile(
    r"\+?((?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[0-9]{1,2})?) ?(?:([kmgtp])(?:i?b)?|b)?", re.IGNORECASE
)
_CPUS = re.compile(r"\+?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[-+]?[0-9]{1,2})?", re.IGNORECASE)
_MOST_MISSING = re.compile(r"\+?([0-9]{1,9})(%?)")
_SIGNALS = re.compile(
    "ABRT|ALRM|BUS|CHLD|CLD|CONT|FPE|HUP|ILL|INT|IO|IOT|KILL|PIPE|POLL|PROF|PWR|QUIT|SEGV|STKFLT|"
    "STOP|SYS|TERM|TRAP|TSTP|TTIN|TTOU|URG|USR1|USR2|VTALRM|WINCH|XCPU|XFSZ|"
    r"RTMIN(\+[0-9]{1,2})?|RTMAX(-[0-9]{1,2})?"
)
_SHELL_ONLY = "|&;<>()`"


def duration(text: str) -> float:
    """Return the seconds in `1m30s`, `1.5h` or `2d`.

    The units are those of Go, and d and w as in Compose.
    """
    unsigned = text[1:] if text.startswith(("+", "-")) else text
    parts = _DURATION_PART.findall(unsigned)
    if unsigned != "0" and (not parts or "".join(map("".join, parts)) != unsigned):
        raise Unfit(f"`{text:.40}` is not a valid duration; write 90s, 1m30s, 2h or 1d")
    if text.startswith("-"):
        raise NotRunnable(f"`{text:.40}` is not a valid duration; it must not be negative")
    seconds = math.fsum(float(number) * _SECONDS[unit] for number, unit in parts)
    if seconds > MAX_DURATION_S:
        raise NotRunnable(f"`{text:.40}` is longer than {MAX_DURATION_S:.0f} seconds")
    return seconds


def age(text: str) -> float:
    """Return the seconds of a duration. A wrong one is an error only if the file is deployed."""
    try:
        return duration(text)
    except Unfit as error:
        raise NotRunnable(str(error)) from None


def ratio(text: str) -> float:
    """Return a share from 0 to 1."""
    is_number = _CPUS.fullmatch(text.removeprefix("-")) is not None
    if not is_number or not 0 <= float(text) <= 1:
        kind = NotRunnable if is_number else Unfit
        raise kind(f"`{text:.40}` is not a share; write a number from 0 to 1, 0.25")
    return float(text)


def most_missing(text: str) -> tuple[int | None, int | None]:
    """Return how many tasks may be missing.

    That is the number in `2`, or the percentage in `25%`. The other value is None.
    """
    found = _MOST_MISSING.fullmatch(text.strip())
    number, is_share = (int(found[1]), bool(found[2])) if found else (-1, False)
    if not 0 <= number <= (100 if is_share else MAX_MISSING):
        raise Unfit(
            f"`{text:.40}` is neither a number of tasks from 0 to {MAX_MISSING} "
            "nor a share from 0% to 100%"
        )
    return (None, number) if is_share else (number, None)


def size(text: str) -> int:
    """Return the bytes in `512m`, `1.5GB` or `1GiB`.

    As in Compose, all units are powers of 1,024.
    """
    found = _SIZE.fullmatch(text)
    if found is None:
        kind = NotRunnable if re.fullmatch("-[0-9]+", text) else Unfit
        raise kind(f"`{text:.40}` is not a size; write 512m, 1.5g or a number of bytes")
    number, unit = found.groups(default="")
    value = float(number) * 1024 ** " kmgtp".index(unit.lower() or " ")
    if value > MAX_SIZE_BYTES:
        raise NotRunnable(f"`{text:.40}` is more than any host has")
    return int(value)


def memory(text: str) -> int:
    """Return the bytes as `size` does. Refuse a number without a unit that is below the engines'
    minimum."""
    found = size(text)
    if text.isdecimal() and 0 < found < LEAST_MEMORY_BYTES:
        meant = f"did you mean {text}m?" if found < LEAST_SUSPICIOUS else "write 6m or more"
        raise NotRunnable(f"{text} is {text} bytes, and 6 MiB is the least; {meant}")
    return found


def cpus(text: str) -> int:
    """Return the nano-CPUs in `0.5`. 1e9 is one core."""
    if not _CPUS.fullmatch(text):
        kind = NotRunnable if _CPUS.fullmatch(text.removeprefix("-")) else Unfit
        raise kind(f"`{text:.40}` is not a number of processors; write 0.5 or 2")
    if float(text) > 1e6:
        raise NotRunnable(f"`{text:.40}` is more than any host has")
    return round(float(text) * 1e9)


def words(text: str) -> tuple[str, ...]:
    """Split a command line into words, with quotes and backslashes as in a shell.

    Other features of shells are errors. Compose drops an unquoted `|` and all that follows, and
    passes backquotes to the program.
    """
    found: list[str] = []
    current: str | None = None
    quote = ""
    characters = iter(text)
    for char in characters:
        if char == "\\" and quote != "'":
            escaped = next(characters, None)
            if escaped is None:
                raise Unfit("ends with a backslash that escapes nothing")
            current = (current or "") + escaped
        elif quote:
            if char == quote:
                quote = ""
            else:
                current = (current or "") + char
        elif char in "'\"":
            quote, current = char, current or ""
        elif char in " \t\r\n":
            found += [] if current is None else [current]
            current = None
        elif char in _SHELL_ONLY:
            kind = Unfit if char in "()" else NotRunnable  # Compose drops the rest of the line
            raise kind(f"`{char}` needs a shell: write [sh, -c, '...'], or quote it if it is text")
        else:
            current = (current or "") + char
    if quote:
        raise Unfit(f"the closing {quote} is missing")
    return (*found, *([] if current is None else [current]))


def constraint(text: str) -> Constraint:
    """Return the placement constraint `KEY == VALUE` or `KEY != VALUE`."""
    try:
        return placement_text.constraint(text)
    except ValueError as error:
        raise NotRunnable(str(error)) from None


def restart(text: str) -> tuple[RestartCondition, int]:
    """Return when an ended container is restarted, and how often at most. 0 means no limit."""
    word, _, number = text.partition(":")
    if word == "on-failure" and (not number or number.isdigit()):
        return RestartCondition.ON_FAILURE, int(number[:9] or 0)
    conditions = {
        "no": RestartCondition.NONE,
        "always": RestartCondition.ANY,
        "unless-stopped": RestartCondition.ANY,
    }
    if text not in conditions:
        raise NotRunnable(f"must be no, on-failure, always or unless-stopped, not `{text:.40}`")
    return conditions[text], 0


def pull_policy(text: str) -> str:
    """Return when an image is pulled again. Older words are replaced by the present ones."""
    if text in ("always", "never", "missing", "refresh", "daily", "weekly", "build"):
        return text
    if text == "if_not_present":
        return "missing"
    if text.startswith("every_") and duration(text.removeprefix("every_")) > 0:
        return text
    raise Unfit(
        f"must be always, missing, never, refresh, daily, weekly or every_12h, not `{text:.40}`"
    )


def signal(text: str) -> str:
    """Return the name or number of a signal: SIGTERM, TERM, 15, SIGRTMIN+3."""
    name = text.upper().removeprefix("SIG")
    is_number = re.fullmatch(r"[1-9]|[1-5][0-9]|6[0-4]", text) is not None
    if not is_number and not _SIGNALS.fullmatch(name):
        raise NotRunnable(f"there is no signal `{text:.40}`; write SIGTERM, SIGINT or a number")
    return text
