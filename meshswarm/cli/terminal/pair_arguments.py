"""Parse arguments such as `NAME=VALUE` and `SERVICE=N`. Usage errors say which part is wrong."""

import typer


def split_pair(text: str, form: str, option: str) -> tuple[str, str]:
    """Split the argument of an option at its first `=`. `form` names both parts, as in
    `NAME=VALUE`."""
    name, sign, value = text.partition("=")
    what, _, rest = form.partition("=")
    if not sign:
        raise _unfit(text, form, f"`={rest}` is missing", option)
    if not name:
        raise _unfit(text, form, f"{what} is missing", option)
    return name, value


def split_count(
    text: str, form: str, option: str, *, least: int = 0, most: int | None = None
) -> tuple[str, int]:
    """Split the argument of an option, as `split_pair` does. Its second part is a whole number from
    `least` to `most`."""
    name, number = split_pair(text, form, option)
    what, digits = form.partition("=")[2], number.removeprefix("-")
    if not (digits.isascii() and digits.isdecimal()):
        raise _unfit(text, form, f"{what} must be a whole number", option)
    if number != digits and least == 0:
        raise _unfit(text, form, f"{what} cannot be negative", option)
    if most is not None and not least <= int(number[:12]) <= most:
        raise _unfit(text, form, f"{what} must be from {least} to {most}", option)
    if len(digits) > 12:
        raise _unfit(text, form, f"{what} is too large", option)
    return name, int(digits)


def _unfit(text: str, form: str, why: str, option: str) -> typer.BadParameter:
    return typer.BadParameter(f"{text[:80]!r} is not {form}: {why}", param_hint=option)
