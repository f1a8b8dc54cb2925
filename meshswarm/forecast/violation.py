"""The error that ends a simulated run because a rule was broken."""

import traceback


class Violation(SystemExit):
    """A rule was broken.

    Derives from `SystemExit`, because production code catches `Exception`, and asyncio keeps
    exceptions until the task is awaited. Neither happens to `SystemExit`, so the run ends at once.
    """


def describe(broken: BaseException) -> str:
    """Return the text of an error. For an unexpected error of a node, add where it was raised."""
    while isinstance(broken, BaseExceptionGroup):
        broken = broken.exceptions[0]
    if isinstance(broken, Violation) or broken.__traceback__ is None:
        return str(broken)
    where = traceback.extract_tb(broken.__traceback__)[-1]
    return f"{broken} ({where.name} in {where.filename.rpartition('/')[2]}:{where.lineno})"
