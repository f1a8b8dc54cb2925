"""Read a `.env` that SOPS may have encrypted.

Its encrypted variables get a stand-in for their value, so no attribute can take the plain value by
mistake. The file is opened only when a secret asks for a value, or if it also hides the names.
"""

import re
from collections.abc import Mapping
from functools import cache

from meshswarm.compose.diagnostics import Report
from meshswarm.compose.source import dotenv
from meshswarm.compose.source.interpolate import Decrypt, Encrypted, Variables
from meshswarm.errors import Invalid
from meshswarm.formats import sops_files


def has_encrypted(data: bytes) -> bool:
    """Return whether a file of variables has encrypted values outside its comments."""
    return sops_files.is_encrypted(data) and sops_files.is_encrypted(
        re.sub(rb"(?m)^#.*", b"", data)
    )


def parse(
    data: bytes, report: Report, *, file: str, outer: Variables, before: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables like `dotenv.parse`, with `Encrypted` for each encrypted value."""
    if not has_encrypted(data):
        return dotenv.parse(data, report, file=file, outer=outer, before=before)
    earlier = dict(before)

    @cache
    def opened(decrypt: Decrypt) -> dict[str, str]:
        return _parse_plain(decrypt(file, data), file, outer, earlier)

    match sops_files.format_of(data):
        case "binary":
            names = opened(outer.decrypt) if outer.decrypt else {}
            if outer.decrypt is None:
                report.warn(0, "", "is encrypted as a whole, and is not opened here", file=file)
            return {name: Encrypted.of(file, opened) for name in names}
        case "dotenv" | None:
            body = re.sub(rb"(?m)^sops_.*", b"", data)
            found = dotenv.parse(body, report, file=file, outer=outer, before=before)
            return {
                name: Encrypted.of(file, opened) if sops_files.MARK in value else value
                for name, value in found.items()
            }
        case other:
            advice = "encrypt lines of NAME=VALUE with `--input-type dotenv --output-type dotenv`"
            report.fault(0, "", f"is a SOPS file of the type {other}; {advice}", file=file)
            return {}


def _parse_plain(
    plain: bytes, file: str, outer: Variables, before: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables of the opened file. The usual messages would quote parts of values."""
    separate = Report(file)
    found = dotenv.parse(plain, separate, file=file, outer=outer, before=before)
    if separate.lines:
        raise Invalid(
            f"the SOPS file {file} has a malformed line, or a `$` that names no usable variable",
            where=f"{file}:{separate.lines[0]}",
            hint="write NAME='VALUE' with single quotes, in `sops edit`",
        )
    return found
