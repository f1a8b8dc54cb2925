"""Translate Go's templates in a posted spec into our placeholders. Pure.

All values are strings that only the task's node knows. So functions that join strings can be
applied here, with the placeholders as their arguments. Conditions and loops cannot.
"""

import json
import re

from meshswarm.formats import placeholders

MAX_TEMPLATE_CHARACTERS = 4_096
"""The longest action in a template of a service, and its longest result."""

MAX_TEMPLATE_ACTIONS = 100
"""The most actions in one value of a service."""

_STRING = r'"(?:[^"\\\n]|\\.)*+"|`[^`]*+`'
_ACTION = re.compile(
    rf"\{{\{{(?P<before>-\s)?(?:/\*(?s:.*?)\*/\s?|"
    rf"(?P<body>(?:{_STRING}|(?!\s-\}}\}})[^\"`}}])*+))"
    r"(?P<after>\s?-)?\}\}"
)
_WORD = re.compile(rf"{_STRING}|\||[^\s|]+")
_LABEL = re.compile(rf"{re.escape(placeholders.LABELS)}\.([^\W\d]\w*)")
_VERB = re.compile("(%.?)", re.DOTALL)
_MARK = "\0"
"""Encloses a placeholder in a value. Engines allow this character in no variable or path."""


class BadTemplate(ValueError):
    """A template that Go refuses, or that needs more than placeholders."""


def translated(template: str) -> str:
    """Return the text for `placeholders.filled` with the same result. Raises `BadTemplate`."""
    if "{{" not in template:
        return template
    if _MARK in template:
        raise BadTemplate("a template cannot contain a null character")
    if template.count("{{") > MAX_TEMPLATE_ACTIONS:
        raise BadTemplate(f"a value may have {MAX_TEMPLATE_ACTIONS} actions at most")
    parts, at, trims = [], 0, False
    while (start := template.find("{{", at)) >= 0:
        action = _ACTION.match(template, start)
        if action is None:
            raise BadTemplate(f"`{template[start:]:.80}` is an unclosed action")
        text = template[at:start].lstrip() if trims else template[at:start]
        parts.append(text.rstrip() if action["before"] else text)
        if action["body"] is not None:
            parts.append(_value(action["body"]))
        at, trims = action.end(), bool(action["after"])
    parts.append(template[at:].lstrip() if trims else template[at:])
    return _written("".join(parts))


def _written(value: str) -> str:
    pieces = value.split(_MARK)
    texts = [text.replace("{{", '{{"{{"}}') for text in pieces[::2]]
    if any(text.endswith("{") for text in texts[:-1]):
        raise BadTemplate("a single brace cannot come right before a placeholder")
    pieces[::2], pieces[1::2] = texts, [f"{{{{{name}}}}}" for name in pieces[1::2]]
    return "".join(pieces)


def _value(pipeline: str) -> str:
    """Return the value of commands between `|`. Each value is the next command's last argument."""
    if len(pipeline) > MAX_TEMPLATE_CHARACTERS:
        raise BadTemplate(f"an action may have {MAX_TEMPLATE_CHARACTERS:,} characters at most")
    words: list[str] = []
    piped: list[str] = []
    for word in (*_WORD.findall(pipeline), "|"):
        if word != "|":
            words.append(word)
        else:
            words, piped = [], [_command(words, piped)]
    return piped[0]


def _command(words: list[str], piped: list[str]) -> str:
    match words:
        case ["index", placeholders.LABELS, name] if not piped and re.fullmatch(
            r'"[^"\\}]*"', name
        ):
            return f"{_MARK}{' '.join(words)}{_MARK}"
        case ["print", *rest]:
            return _joined("", [*map(_operand, rest), *piped])
        case ["join", separator, *rest]:
            return _joined(_operand(separator), [*map(_operand, rest), *piped])
        case ["printf", form, *rest]:
            return _formatted(_operand(form), [*map(_operand, rest), *piped])
        case [word] if not piped:
            return _operand(word)
    raise _unsupported(" ".join(words))


def _operand(word: str) -> str:
    if word in (*placeholders.KNOWN, placeholders.LABELS):
        return f"{_MARK}{word}{_MARK}"
    if label := _LABEL.fullmatch(word):
        return f'{_MARK}index {placeholders.LABELS} "{label[1]}"{_MARK}'
    try:
        if re.fullmatch(_STRING, word):
            text: str = word[1:-1] if word.startswith("`") else json.loads(word)
            if _MARK not in text:
                return text.encode().decode()  # refuses half a surrogate pair
    except ValueError:
        raise BadTemplate(f"the string {word:.80} has an escape that is not supported") from None
    raise _unsupported(word)


def _formatted(form: str, values: list[str]) -> str:
    pieces = _VERB.split(form)
    verbs = [verb for verb in pieces[1::2] if verb != "%%"]
    if len(verbs) != len(values) or not set(verbs) <= {"%s", "%v"}:
        raise BadTemplate("printf needs one `%s` or `%v` for each value, and has no other verbs")
    given = iter(values)
    pieces[1::2] = ["%" if verb == "%%" else next(given) for verb in pieces[1::2]]
    return _joined("", pieces)


def _joined(separator: str, values: list[str]) -> str:
    if sum(len(separator) + len(value) for value in values) > MAX_TEMPLATE_CHARACTERS:
        raise BadTemplate(f"an action may produce {MAX_TEMPLATE_CHARACTERS:,} characters at most")
    return separator.join(values)


def _unsupported(words: str) -> BadTemplate:
    known = ", ".join((*placeholders.KNOWN, placeholders.LABELS))
    return BadTemplate(
        f"there is no placeholder `{words:.80}`, only {known}, and the functions index, join, "
        'print and printf; for two braces as text, write {{"{{"}}'
    )
