"""Define the calls by which a deploy reads and changes the volume of a folder."""

import json
import re
from collections.abc import Mapping, Sequence
from compression import zstd
from typing import cast

from attrs import Factory, field, frozen
from attrs.validators import ge, le, matches_re

from meshswarm.errors import Invalid
from meshswarm.formats import codec

LOOK, UPLOAD, APPLY, RETURN = "folder.look", "folder.upload", "folder.apply", "folder.return"
"""The methods of agents. The body of each is an `Asked`."""

VOLUME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._-]{0,45}\.[0-9a-f]{8}")
"""The names of the volumes that stand for folders."""

MARK = re.compile(r"([0-9a-f]{16})?")
"""The id of a sent version. It is empty for the content that has filled the volume."""

MAX_ENTRIES = 100_000
"""How many files, folders and links of one folder are compared."""

MAX_UNPACKED_BYTES = 128 << 20
"""The largest list of paths after decompression."""

_ID = (ge(0), le(2**32 - 2))


@frozen(kw_only=True)
class Asked:
    """The subject of a call. Lists of paths travel as `packed` payloads."""

    volume: str = field(validator=matches_re(VOLUME))
    upload: str = field(default="", validator=matches_re(MARK))
    """The name of the contents that `UPLOAD` collects for `APPLY`."""
    offset: int = field(default=0, validator=ge(0))
    mark: str = field(default="", validator=matches_re(MARK))
    """The version to which `RETURN` takes the volume."""


@frozen(kw_only=True)
class Seen:
    """The answer to `LOOK`, whose payload lists paths."""

    mark: str | None = None
    """None if the volume cannot have a mark."""
    is_empty: bool = False
    can_delete: bool = True
    states: Mapping[str, str] = Factory(dict)
    """A path behind a link counts as missing."""
    sizes: Mapping[str, int] = Factory(dict)
    """The number of entries in each of the folders among the paths."""


@frozen(kw_only=True)
class Change:
    """One path that goes from the state `have` to the state `want`."""

    path: str
    have: str
    want: str
    size: int = field(default=0, validator=ge(0))
    """The bytes of a file's content in the upload."""
    leads_to: str = ""
    mode: int = 0o755
    """Like the owner, it counts only if the path has no file yet."""
    uid: int = field(default=0, validator=_ID)
    gid: int = field(default=0, validator=_ID)


@frozen(kw_only=True)
class Step:
    """The payload of `APPLY`: the changes between two versions, in the order of the upload."""

    before: str = field(validator=matches_re(MARK))
    after: str = field(validator=matches_re(MARK))
    changes: tuple[Change, ...] = ()
    services: tuple[str, ...] = ()
    """The services that get the version `after`."""


def packed(value: object) -> bytes:
    """Return the value as compressed JSON, which also holds names that are not valid UTF-8."""
    return zstd.compress(json.dumps(codec.unstructure(value), sort_keys=True).encode())


def unpacked[T](pieces: Sequence[bytes], kind: type[T]) -> T:
    """Return the value that was `packed`. Raises `Invalid`."""
    try:
        text = zstd.ZstdDecompressor().decompress(b"".join(pieces), MAX_UNPACKED_BYTES)
        return cast(T, codec.structure(json.loads(text), kind))
    except (zstd.ZstdError, ValueError, RecursionError) as error:
        raise Invalid(f"the list of files is damaged or too large: {error}") from error


def check_paths(paths: Sequence[str]) -> None:
    """Raise `Invalid` unless all paths lie inside a folder."""
    if len(paths) > 3 * MAX_ENTRIES:
        raise Invalid(f"a call may name at most {3 * MAX_ENTRIES:,} paths")
    for path in paths:
        if "\0" in path or not {"", ".", ".."}.isdisjoint(path.split("/")):
            raise Invalid(f"{path!r:.100} is not a path inside a folder")
