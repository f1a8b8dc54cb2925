"""Decide whether a run is green, and which failed tests CI may run once more."""

import shlex
from collections.abc import Sequence

from tools.suite.parts import Part, Result, measured

REPEATABLE = (
    "tests/api/dashboard/test_acting_pages.py::test_a_terminal_",
    "tests/api/dashboard/test_acting_pages.py::test_the_buttons_",
    "tests/api/dashboard/test_acting_pages.py::test_what_if_",
    "tests/api/dashboard/test_frame.py::",
    "tests/api/dashboard/test_in_browser.py::test_a_page_",
    "tests/api/dashboard/test_lists.py::",
    "tests/api/dashboard/test_looks.py::",
    "tests/api/dashboard/test_plain_words.py::",
    "tests/cli/tasks/test_top.py::",
    "tests/cli/terminal/test_terminal.py::",
    "tests/docker/test_terminals.py::",
)
"""How the names of the only tests begin that are ever repeated. They show how things look in a
browser or on a terminal. A test of data, fencing or consensus never belongs here."""

MOST_REPEATED = 3
"""More failed tests than this in one part are a fault, and none is repeated."""

TESTS_FAILED = 1
"""pytest's exit code if tests failed. An interrupted or crashed run has another one."""


def repeat_of(result: Result) -> Part | None:
    """Return the part that repeats the failed tests, or None unless all of them may be repeated."""
    are_listed = all(test.startswith(REPEATABLE) for test in result.failed)
    if result.code != TESTS_FAILED or not are_listed or not 0 < len(result.failed) <= MOST_REPEATED:
        return None
    return Part(f"{result.part.name}, repeat", result.part.program, result.failed)


def repeat(results: Sequence[Result]) -> list[Result]:
    """Repeat what may be repeated, and return the failed results whose tests have passed now."""
    allowed = ((result, part) for result in results if (part := repeat_of(result)))
    return [result for result, part in allowed if measured(part).code == 0]


def last_words(results: Sequence[Result], repeated: Sequence[Result] = ()) -> list[str]:
    """Return a line for each failed part and test, and last a line for each repeated test."""
    lines = []
    for result in (result for result in results if result.code != 0 and result not in repeated):
        words = shlex.join([*result.part.program, *result.part.arguments])
        lines.append(f"run: exit code {result.code} from {result.part.name}: python {words}")
        lines += [f"run: failed {test} {result.reasons.get(test, '')}" for test in result.failed]
    tests = (test for result in repeated for test in result.failed)
    return lines + [f"run: failed first, passed alone: {test}" for test in tests]
