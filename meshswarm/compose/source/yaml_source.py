"""Parse YAML text into a tree of nodes that know their lines.

The tree is built from the parser's events. So duplicate keys are reported with both lines, plain
scalars mean the same as to Compose (`scalars`), and an alias bomb is refused before it unfolds.
"""

import codecs
import re
from collections.abc import Collection, Iterator
from enum import Enum
from itertools import islice
from operator import is_
from typing import Any

import yaml
from attrs import evolve, field, frozen

from meshswarm.compose.diagnostics import FileReport, Report
from meshswarm.compose.source import scalars

MAX_BYTES = 1024 * 1024
"""The largest size of a Compose or environment file."""

MAX_DEPTH = 40
"""The deepest nesting of lists and mappings, with aliases unfolded."""

MAX_NODES = 100_000
"""The largest number of values in a file, with aliases unfolded.

Each 64 characters count as one more.
"""

_TAG = "tag:yaml.org,2002:"


class Change(Enum):
    """The effect of a value on the value at the same place in an earlier file."""

    MERGE = "merge"
    RESET = "!reset"
    """Both values are removed."""
    OVERRIDE = "!override"
    """The earlier value is removed."""


@frozen
class Origin:
    """The file that a value comes from."""

    file: str = ""
    """The name of the file in errors, or "" for the main file."""
    directory: str = ""
    """The absolute path where relative paths start, or "" for the project directory."""


MAIN = Origin()


@frozen(kw_only=True)
class Scalar:
    """A single value; `written` is its text in the file."""

    line: int
    origin: Origin = MAIN
    change: Change = Change.MERGE
    value: scalars.Value
    written: str
    error: str = ""
    """The reason why its variables could not be replaced."""
    unset: tuple[str, ...] = ()
    """The unset variables that the value uses."""
    depth: int = 0

    @property
    def size(self) -> int:
        """Return the number of values that this value counts for."""
        return 1 + len(self.written) // 64


@frozen(kw_only=True)
class Sequence:
    """A list."""

    line: int
    origin: Origin = MAIN
    change: Change = Change.MERGE
    items: tuple[Node, ...]
    size: int
    depth: int


@frozen(kw_only=True)
class Entry:
    """A key of a mapping with its line and value."""

    line: int
    key: str
    value: Node


@frozen(kw_only=True)
class Mapping:
    """A mapping with unique keys in the order of the file. Merge keys (`<<`) are unfolded."""

    line: int
    origin: Origin = MAIN
    change: Change = Change.MERGE
    entries: tuple[Entry, ...]
    size: int
    depth: int
    was_list: bool = False
    """Whether it stands for a list of `KEY=VALUE`. A later `!reset` of a key leaves lists alone."""


Node = Scalar | Sequence | Mapping


def with_value(entry: Entry, value: Node) -> Entry:
    """Return the entry with this value; the same object if it has that value already."""
    return entry if value is entry.value else evolve(entry, value=value)


def is_same(after: Collection[object], before: Collection[object]) -> bool:
    """Return whether both have the same objects, so that their parent need not be copied."""
    return len(after) == len(before) and all(map(is_, after, before, strict=False))


def kind(node: Node) -> str:
    """Return a description of the node for people."""
    match node:
        case Scalar(value=value):
            return scalars.kind(value)
        case Sequence():
            return "a list"
        case Mapping():
            return "a mapping"


class _Stop(Exception):
    """The text cannot be read any further. The error has been reported."""


@frozen
class _Broken(Exception):
    """The text is not YAML."""

    line: int
    reason: str


@frozen
class _Open:
    """A list or mapping whose end has not been read yet."""

    line: int
    anchor: str | None
    is_mapping: bool
    change: Change
    children: list[Node] = field(factory=list)
    """The items, or for a mapping its keys and values in turn."""


def parse(data: bytes, report: Report, origin: Origin = MAIN) -> tuple[Node, ...]:
    """Return the roots of the documents in `data`, or none after reporting an error.

    Duplicate keys are reported as errors, and the first one is kept.
    """
    in_file = report.at(origin.file)
    text = decode(data, in_file)
    if text is None:
        return ()
    try:
        return _Composer(in_file, origin).compose(_events(text))
    except _Broken as error:
        in_file.fault(error.line, "", f"not YAML: {error.reason}")
    except (ValueError, IndexError, AssertionError, OverflowError) as error:
        # Some malformed escapes and directives make the parser fail with other exceptions.
        in_file.fault(0, "", f"not YAML: {error!r}")
    except _Stop:
        pass
    return ()


_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
"""The encodings by their byte order marks."""


def decode(data: bytes, report: FileReport) -> str | None:
    """Return `data` as text without its byte order mark.

    Return None after reporting that the data is not text, or too large.
    """
    if len(data) > MAX_BYTES:
        report.fault(0, "", f"has {len(data)} bytes; at most {MAX_BYTES} are read")
        return None
    encoding = next((name for mark, name in _MARKS.items() if data.startswith(mark)), "utf-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        wrong = f"byte 0x{data[error.start]:02x}"
        report.fault(line, "", f"not valid UTF-8: {wrong} cannot be read")
        return None
    if (place := text.find("\0")) >= 0:
        line = text.count("\n", 0, place) + 1
        is_wide = len(data) > 3 and b"\0" in (data[:1], data[1:2])
        what = (
            "looks like UTF-16: save it as UTF-8"
            if is_wide
            else "not a text file: it contains a NUL byte"
        )
        report.fault(line, "", what)
        return None
    report.report.note_text(report.file, text)
    return text


_UNUSABLE = re.compile("[\0\ud800-\udfff]")

_SPACES = "\0 \t\r\n\x85\u2028\u2029"
"""The characters that end a word. The scanner sees NUL at the end of the text."""

_LOADER = getattr(yaml, "CLoader", yaml.Loader)
"""The loader of libyaml if it is available, because it is ten times as fast."""


def _events(text: str) -> Iterator[Any]:
    """Yield the parser's events for the text.

    If libyaml fails, the library's own Python code continues: it reads some forms that libyaml
    refuses, and its errors explain more.
    """
    count = 0
    try:
        for count, event in enumerate(yaml.parse(text, Loader=_LOADER), 1):  # noqa: B007 -- `except` uses it
            yield event
    except yaml.YAMLError:
        yield from islice(_thorough_events(text), count, None)


def _thorough_events(text: str) -> Iterator[Any]:
    try:
        yield from yaml.parse(text, Loader=_ThoroughLoader)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        context = f"{error.context}: " if error.context else ""
        line = 0 if mark is None else mark.line + 1
        advice = "; indent with spaces, not with tabs" if "'\\t'" in str(error.problem) else ""
        raise _Broken(line, f"{context}{error.problem}{advice}") from error
    except yaml.YAMLError as error:
        raise _Broken(0, " ".join(str(error).split())) from error


class _ThoroughLoader(yaml.BaseLoader):
    """Also reads three forms of YAML 1.2 that Compose accepts: `&a.b`, `[::1]` and `[a?b]`."""

    _letters = ""
    """The characters that the scanner takes for letters at present."""

    def peek(self, index: int = 0) -> str:
        character: str = super().peek(index)
        return "x" if character in self._letters else character

    def scan_anchor(self, token_class: type) -> Any:
        start, length = self.get_mark(), 1
        while self.peek(length) not in f"{_SPACES},[]{{}}:":
            length += 1
        if length == 1:
            return super().scan_anchor(token_class)  # type: ignore[no-untyped-call]  # it raises
        name = self.prefix(length)[1:]
        self.forward(length)
        return token_class(name, start, self.get_mark())

    def check_value(self) -> bool:
        return super().check_value() and not self._is_colon_of_text()

    def check_plain(self) -> bool:
        return super().check_plain() or self._is_colon_of_text()

    def _is_colon_of_text(self) -> bool:
        """Return whether a text begins with a colon here, which then follows no key."""
        follows_key = self.flow_level in self.possible_simple_keys
        return self.peek() == ":" and not follows_key and self.peek(1) not in f"{_SPACES},[]{{}}"

    def scan_plain(self) -> Any:
        self._letters = "?"
        token = super().scan_plain()
        self._letters = ""
        return token


class _Composer:
    """Builds the tree from events.

    It holds the anchors, and the lists and mappings that are still open.
    """

    def __init__(self, report: FileReport, origin: Origin) -> None:
        self._report = report
        self._origin = origin
        self._anchors: dict[str, Node] = {}
        self._open: list[_Open] = []
        self._roots: list[Node] = []
        self._size = 0

    def compose(self, events: Iterator[Any]) -> tuple[Node, ...]:
        for event in events:
            match type(event).__name__:
                case "DocumentStartEvent":
                    self._anchors = {}
                case "AliasEvent":
                    self._add_whole(event, self._aliased(event))
                case "ScalarEvent":
                    self._add_whole(event, self._scalar(event), event.anchor)
                case "SequenceStartEvent":
                    self._enter(event, is_mapping=False)
                case "MappingStartEvent":
                    self._enter(event, is_mapping=True)
                case "SequenceEndEvent" | "MappingEndEvent":
                    done = self._open.pop()
                    self._add(event, self._closed(done), done.anchor)
                case _:
                    pass
        if not self._roots:  # only comments, as in an override file that is not used now
            self._roots.append(Mapping(line=1, origin=self._origin, entries=(), size=1, depth=1))
        return tuple(self._roots)

    def _stop(self, event: Any, message: str) -> _Stop:
        """Report why the text cannot be read any further, and return the exception to raise."""
        self._report.fault(event.start_mark.line + 1, "", message)
        return _Stop()

    def _count(self, event: Any, size: int) -> None:
        """Count values as they are read, so that the rest of a file with too many is not read."""
        self._size += size
        if self._size > MAX_NODES:
            which = " in all its documents" if self._roots else ", counting what aliases repeat"
            raise self._stop(event, f"more than {MAX_NODES} values{which}")

    def _add_whole(self, event: Any, node: Node, anchor: str | None = None) -> None:
        """Count and add a node that takes a single event: a scalar or an alias."""
        self._count(event, node.size)
        self._add(event, node, anchor)

    def _add(self, event: Any, node: Node, anchor: str | None) -> None:
        if node.depth > MAX_DEPTH:
            raise self._stop(event, f"nested more than {MAX_DEPTH} levels deep")
        if anchor is not None:
            self._anchors[anchor] = node
        if self._open:
            self._open[-1].children.append(node)
        else:
            self._roots.append(node)

    def _aliased(self, event: Any) -> Node:
        if event.anchor not in self._anchors:
            if any(event.anchor == above.anchor for above in self._open):
                raise self._stop(event, f"`*{event.anchor}` stands inside of what it repeats")
            raise self._stop(event, f"`*{event.anchor}` repeats an anchor that is not there")
        return self._anchors[event.anchor]

    def _enter(self, event: Any, *, is_mapping: bool) -> None:
        change = self._change(event, "map" if is_mapping else "seq")
        if len(self._open) > MAX_DEPTH:
            raise self._stop(event, f"nested more than {MAX_DEPTH} levels deep")
        self._count(event, 1)
        line = event.start_mark.line + 1
        self._open.append(_Open(line, event.anchor, is_mapping, change))

    def _change(self, event: Any, *allowed: str) -> Change:
        """Return the effect of the value's tag on an earlier file.

        Other unknown tags are errors.
        """
        if event.tag is None or event.tag in ("!", *(_TAG + name for name in allowed)):
            return Change.MERGE
        if event.tag in (Change.RESET.value, Change.OVERRIDE.value):
            return Change(event.tag)
        raise self._stop(event, f"the tag `{event.tag.replace(_TAG, '!!')}` has no meaning here")

    def _scalar(self, event: Any) -> Scalar:
        line = event.start_mark.line + 1
        change = self._change(event, "str", "int", "float", "bool", "null", "merge")
        if _UNUSABLE.search(event.value):
            raise self._stop(
                event, "has a character that no program can read (NUL, or half of a pair)"
            )
        value: scalars.Value = event.value
        if (event.tag is None or change is not Change.MERGE) and not event.style:
            value = scalars.resolve(event.value)
        elif event.tag in (_TAG + "int", _TAG + "float", _TAG + "bool", _TAG + "null"):
            value = scalars.resolve(event.value)
            if isinstance(value, str):
                raise self._stop(event, f"`{event.value}` is no {event.tag.removeprefix(_TAG)}")
        return Scalar(
            line=line, origin=self._origin, change=change, value=value, written=event.value
        )

    def _closed(self, done: _Open) -> Node:
        size = 1 + sum(child.size for child in done.children)
        depth = 1 + max((child.depth for child in done.children), default=0)
        if not done.is_mapping:
            items = tuple(done.children)
            return Sequence(
                line=done.line,
                origin=self._origin,
                change=done.change,
                items=items,
                size=size,
                depth=depth,
            )
        entries = self._entries(done.children)
        return Mapping(
            line=done.line,
            origin=self._origin,
            change=done.change,
            entries=entries,
            size=size,
            depth=depth,
        )

    def _entries(self, children: list[Node]) -> tuple[Entry, ...]:
        found: dict[str, Entry] = {}
        merging: dict[str, Entry] = {}
        for key, value in zip(children[::2], children[1::2], strict=True):
            if not isinstance(key, Scalar) or not isinstance(key.value, str):
                what = scalars.kind(key.value) if isinstance(key, Scalar) else "a list or mapping"
                self._report.fault(key.line, "", f"a key must be a string, not {what}; quote it")
            elif key.value in found or key.value in merging:
                first = (found | merging)[key.value]
                message = f"the key `{key.value}` is there already, in line {first.line}"
                self._report.fault(key.line, "", message)
            else:
                entry = Entry(line=key.line, key=key.value, value=value)
                (merging if key.value == "<<" else found)[key.value] = entry
        merged = self._merged(merging["<<"].value) if merging else {}
        for name in merged.keys() & found.keys():
            if found[name].value.change is Change.RESET:
                # As in Compose, the value of the merge key then replaces that of earlier files.
                value = evolve(merged[name].value, change=Change.OVERRIDE)
                found[name] = evolve(merged[name], value=value)
        return tuple((merged | found).values())

    def _merged(self, node: Node) -> dict[str, Entry]:
        """Return the entries that a merge key adds.

        Of several mappings, the first one with a key wins.
        """
        sources = node.items if isinstance(node, Sequence) else (node,)
        found: dict[str, Entry] = {}
        for source in sources:
            if isinstance(source, Mapping):
                found |= {entry.key: entry for entry in source.entries if entry.key not in found}
            else:
                self._report.fault(source.line, "", "`<<` merges a mapping, or a list of them")
        return found
