"""Find the images that a Dockerfile uses, to order builds and to pull with logins."""

import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress

from attrs import frozen

from meshswarm.model.image import familiar

_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)(?::?([-+])([^{}]*))?\})")
_HERE_DOCUMENT = re.compile(r"""(?<=\s)\d?<<-?["']?([A-Za-z_][\w.-]*)""")
_FROM = re.compile(r"""[-,=]from=["']?([^\s,"']+)""")
_IMAGE = re.compile(r"\w[\w.:/@-]*")
_AUTOMATIC = re.compile(r"(TARGET|BUILD)(PLATFORM|OS|ARCH|VARIANT)")


@frozen
class _Source:
    """An image or stage that an instruction uses."""

    name: str
    written: str
    """The name before its variables are expanded."""
    offset: int
    """Where the instruction begins in the file."""
    may_be_stage: bool = True
    has_platform: bool = False


class _Stages:
    """The sources of each stage, and the numbers of the stages by their names."""

    def __init__(self, text: str, args: Mapping[str, str]) -> None:
        self.sources: list[list[_Source]] = []
        self.numbers: dict[str, int] = {}
        values: dict[str, str] = {}
        for offset, keyword, flags, rest in _instructions(text):
            if keyword == "ARG" and not self.sources:
                _declare(rest, args, values)
            elif keyword == "FROM" and (words := rest.split()):
                base = _expanded(words[0].replace('"', ""), values)
                # A stage can only begin with an earlier one: `FROM node AS node` names an image.
                is_stage, has_platform = base.lower() in self.numbers, "--platform" in flags
                self.sources.append([_Source(base, words[0], offset, is_stage, has_platform)])
                for name in (str(len(self.sources) - 1), *words[2:3]):
                    self.numbers[name.lower()] = len(self.sources) - 1
            elif keyword in ("COPY", "RUN") and self.sources:
                self.sources[-1] += [
                    _Source(image, image, offset) for image in _FROM.findall(flags)
                ]

    def number_of(self, source: _Source) -> int | None:
        """Return the stage that a source names; None if it names an image."""
        return self.numbers.get(source.name.lower()) if source.may_be_stage else None


def images_in(text: str, args: Mapping[str, str], target: str = "") -> tuple[str, ...]:
    """Return the images that the stage `target`, or the last one, needs.

    Names with variables that only the builder can expand are left out.
    """
    stages, found = _Stages(text, args), [_directive(text, "syntax")]
    needed = [stages.numbers.get(target.lower(), -1)] if stages.sources else []
    for number in needed:
        for source in stages.sources[number]:
            if (stage := stages.number_of(source)) is None:
                found.append(source.name)
            elif stage not in needed:
                needed.append(stage)
    return tuple(
        item for item in dict.fromkeys(found) if _IMAGE.fullmatch(item) and item != "scratch"
    )


def plain_images(text: str, args: Mapping[str, str]) -> set[str]:
    """Return the `familiar` names of the images that no `FROM` uses with a platform of its own."""
    stages = _Stages(text, args)
    used = [
        source for stage in stages.sources for source in stage if stages.number_of(source) is None
    ]
    named = {familiar(source.name) for source in used if _IMAGE.fullmatch(source.name)}
    return named - {familiar(source.name) for source in used if source.has_platform}


def copied_by(text: str) -> list[str]:
    """Return the patterns of the context's paths that a Dockerfile reads; `.` is the whole context.

    Where only the builder can tell, as with variables, the whole context counts.
    """
    found: list[str] = []
    for _, keyword, flags, rest in _instructions(text):
        if keyword in ("COPY", "ADD") and not _FROM.search(flags):
            found += [word for word in _words(rest)[:-1] if not word.startswith("<<")]
        elif keyword == "RUN":
            for mount in re.findall(r"--mount=(\S+)", flags.replace('"', "")):
                given = dict(part.partition("=")[::2] for part in mount.split(","))
                if given.get("type", "bind") == "bind" and "from" not in given:
                    found.append(given.get("source") or given.get("src") or ".")
    is_unsure = any(re.search(r"""[$\\'"\[!#]""", path) for path in found)
    return (
        ["."]
        if is_unsure
        else [posixpath.normpath(f"/{path}").lstrip("/") or "." for path in found]
    )


def _words(rest: str) -> list[str]:
    with suppress(ValueError):  # not the JSON form
        if rest.startswith("["):
            return [str(word) for word in json.loads(rest)]
    return rest.split()


def renamed(text: str, args: Mapping[str, str], names: Mapping[str, str]) -> str:
    """Return the Dockerfile with other names for images. The keys of `names` are `familiar`."""
    stages = _Stages(text, args)
    for source in reversed([source for stage in stages.sources for source in stage]):
        if stages.number_of(source) is None and (name := names.get(familiar(source.name))):
            pattern = rf"""(\s|from=["']?){re.escape(source.written)}(?![\w.:/@-])"""
            rest = re.sub(pattern, rf"\g<1>{name}", text[source.offset :], count=1)
            text = text[: source.offset] + rest
    return text


def _directive(text: str, name: str) -> str:
    """Return the value of a parser directive. They count only at the top of the file."""
    found = re.match(rf"(?:# *\w+ *=.*\n)*# *{name} *= *(\S+)", text, re.IGNORECASE)
    return found[1] if found else ""


def _instructions(text: str) -> Iterator[tuple[int, str, str, str]]:
    """Yield the offset, the keyword, the flags and the rest of each instruction."""
    escape, whole, offset = _directive(text, "escape") or "\\", "", 0
    lines = re.finditer(r"^[ \t]*[^#\s].*", text, re.MULTILINE)
    for found in lines:
        line, offset = found[0].rstrip(), offset if whole else found.start()
        whole += line.removesuffix(escape)
        if line.endswith(escape):
            continue
        for end in _HERE_DOCUMENT.findall(whole):
            next((inner for inner in lines if inner[0].strip() == end), None)
        if parts := re.match(r"\s*(\w+)\s+((?:--\S+\s+)*)(.*)", whole):
            yield offset, parts[1].upper(), parts[2], parts[3]
        whole = ""


def _declare(rest: str, args: Mapping[str, str], values: dict[str, str]) -> None:
    with suppress(ValueError):  # the builder reports the missing quote, with its line
        for word in shlex.split(rest):
            name, sign, default = word.partition("=")
            if sign or name in args:
                values[name] = args.get(name, _expanded(default, values))


def _expanded(text: str, values: Mapping[str, str]) -> str:
    def value_of(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        if name not in values and _AUTOMATIC.fullmatch(name):
            return found[0]
        value, other = values.get(name, ""), _expanded(found[4] or "", values)
        return (value and other) if found[3] == "+" else (value or other)

    return _VARIABLE.sub(value_of, text)
