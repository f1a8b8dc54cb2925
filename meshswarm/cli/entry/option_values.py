"""Check the options of `meshswarm entry enable`, and turn them into settings."""

import ipaddress
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import typer

from meshswarm.actions.entry import AUTHORITIES
from meshswarm.compose.attributes import parse_text
from meshswarm.compose.diagnostics import Unfit
from meshswarm.model.entry import ENTRY, EntrySettings, floating_address

MAX_ROOTS_BYTES = 64 << 10

MAX_PEM_BYTES = 1 << 20
"""The largest file with these certificates. It may have keys and comments beside them."""


def changes_of(**given: Any) -> dict[str, Any]:
    """Return the attributes of `EntrySettings` that the options set. Raises a usage error."""
    if given["image"] and given["program"]:
        raise typer.BadParameter("give either --image or --program")
    changes: dict[str, Any] = {"program": ""} if given["image"] else {}
    for name, value in given.items():
        option, read = _READERS.get(name, ("", lambda same: same))
        try:
            if isinstance(value, list):
                items = tuple(dict.fromkeys(read(one) for one in value if one))
                changes[name] = dict(items) if name == "labels" else items
            elif value is not None:
                changes[name] = read(value) if value else getattr(EntrySettings(), name)
        except (Unfit, ValueError, OSError) as error:
            raise typer.BadParameter(str(error), param_hint=option) from None
    return changes


def _like(pattern: str, what: str) -> Callable[[str], str]:
    def read(text: str) -> str:
        if not re.fullmatch(pattern, text):
            raise Unfit(f"`{text:.80}` is not {what}")
        return text

    return read


def _authority(text: str) -> str:
    if text in AUTHORITIES:
        return AUTHORITIES[text]
    return _like(r"https://\S+", f"{', '.join(AUTHORITIES)} or an https URL")(text)


def _roots(path: str) -> str:
    """Return only the certificates in the file: all clients can read the settings."""
    with Path(path).open(encoding="ascii", errors="replace") as file:
        text = file.read(MAX_PEM_BYTES + 1)
    pattern = r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----"
    roots = "".join(f"{one}\n" for one in re.findall(pattern, text))
    if len(text) > MAX_PEM_BYTES or not 0 < len(roots) <= MAX_ROOTS_BYTES:
        raise Unfit(f"{path} must have certificates as PEM, of at most {MAX_ROOTS_BYTES} bytes")
    return roots


def _label(text: str) -> tuple[str, str]:
    key, _, value = _like(r"traefik\.http\.\S+=.*", "traefik.http.KEY=VALUE")(text).partition("=")
    return key, value


def _program(text: str) -> str:
    return str(Path(text).absolute()) if "/" in text else text


_command = _like(r"/[^\s\0]+", "an absolute path without arguments")

_READERS: Mapping[str, tuple[str, Callable[[Any], Any]]] = {
    "authority": ("--authority", _authority),
    "authority_ca": ("--authority-ca", _roots),
    "email": ("--email", _like(r"[^\s@,]+@[^\s@,]+", "an email address")),
    "dns_command": ("--dns-command", _command),
    "address": ("--address", floating_address),
    "address_command": ("--address-command", _command),
    "image": ("--image", _like(r"\S+", "the name of an image")),
    "program": ("--program", _program),
    "constraints": ("--constraint", parse_text.constraint),
    "trusted_proxies": ("--trusted-proxy", lambda text: str(ipaddress.ip_network(text, False))),
    "networks": ("--network", _like(rf"(?!{ENTRY})[a-zA-Z0-9][\w.-]*", "a free name of a network")),
    "labels": ("--label", _label),
    "arguments": (
        "--argument",
        _like(r"(?i)--(?!providers|api|ping|log\.f)\S.*", "a flag that meshswarm leaves to you"),
    ),
}
