"""Make frozen values in a quarter of the usual time.

This is for the values that each log entry needs. Without it, applying a small entry takes 40 %
longer, and so does most of the start of a manager with a long log. The `__init__` of a frozen attrs
class has to bypass the class's own `__setattr__` for each attribute, which is most of the cost of a
small value. Instead, this module fills in an object of a twin class with the same layout that is
not frozen, and then changes its class. Pure.
"""

from collections.abc import Callable
from typing import Any

import attrs


def maker[T](cls: type[T]) -> Callable[..., T]:
    """Return a function that makes a `cls` from the values of all its attributes, by position.

    This works for slotted classes without `weakref_slot` (with it, CPython takes the layout of the
    twin for another one) whose attributes have neither converters nor validators. No defaults are
    filled in.
    """
    fields = attrs.fields(cls)  # type: ignore[arg-type]  # it refuses other classes itself
    assert not any(field.converter or field.validator for field in fields), (
        f"{cls} checks its values"
    )
    names = [field.name for field in fields]
    twin = type(f"Fresh{cls.__name__}", cls.__bases__, {"__slots__": tuple(names)})
    lines = [
        f"def make({', '.join(names)}):",
        "    value = twin()",
        *(f"    value.{name} = {name}" for name in names),
        "    value.__class__ = cls",
        "    return value",
    ]
    made: dict[str, Any] = {}
    exec("\n".join(lines), {"twin": twin, "cls": cls}, made)
    return made["make"]  # type: ignore[no-any-return]
