"""Find the images that must be built, with their names and the commands that build them."""

import posixpath
import shlex
from typing import Any

from attrs import frozen

from meshswarm.compose import parse_text, value_types
from meshswarm.compose.cursor import Cursor, Section

POLICY = "build"
"""The `pull_policy` of an image that no registry has."""

_IN_COMMAND = frozenset({"context", "dockerfile", "target", "network", "platforms", "args"})
"""The attributes of `build` that the suggested command has. It names the others in a comment."""


@frozen(kw_only=True)
class Build:
    """An image that must be built before the service can run."""

    service: str
    """The name of the service in the file."""
    image: str
    command: str
    """The command that builds the image, run in the project directory."""


def build(cursor: Cursor) -> str | dict[str, Any] | None:
    """Read how an image is built: the path of its context, or a mapping."""
    if cursor.is_text:
        return value_types.text(cursor)
    found: Section | None = value_types.section(cursor)
    if found is None:
        return None
    if {"dockerfile", "dockerfile_inline"} <= found.places.keys():
        found.at("dockerfile_inline").fault("does not go with `dockerfile`; remove one of the two")
    return dict(found.values)


def contexts(cursor: Cursor) -> dict[str, str]:
    """Read `additional_contexts`: a mapping of names to folders or images, or a list of
    `NAME=CONTEXT`."""
    if cursor.kind != "a list":
        places = (cursor.entries(named=True) or {}).items()
        return {key: value_types.applied(value_types.text, place) or "" for key, place in places}
    found = {}
    for item in cursor.items():
        name, sign, where = (value_types.applied(value_types.text, item) or "=").partition("=")
        if not sign:
            item.fault(f"`{name:.80}` names no folder or image: write NAME=CONTEXT")
        found[name] = where
    return found


def ssh(cursor: Cursor) -> dict[str, str | None]:
    """Read the SSH agents or keys: `default`, or `NAME=PATH`."""
    found = value_types.environment(cursor)
    for name, path in found.items() if cursor.kind == "a list" else ():
        if path is None and name != "default":
            cursor.fault(f"`{name:.80}` is not an SSH key: write `default`, or NAME=PATH")
    return found


def check_secrets(root: Section) -> None:
    """Report secrets of builds that the file does not define."""
    known = root.get("secrets", {})
    for service in root.get("services", {}).values():
        how = service.get("build")
        for use, place in how.get("secrets", ()) if isinstance(how, dict) else ():
            key = use if isinstance(use, str) else use.get("source", "")
            if key not in known:
                place.fault(f"there is no `{key:.80}` under the file's own `secrets`")


def flag_or_text(cursor: Cursor) -> str:
    """Read a string, or true or false without quotes."""
    return value_types.text(cursor) if cursor.is_text else str(value_types.strict_flag(cursor))


def image_of(service: Section, stack: str) -> str:
    """Return the name that Compose gives the image of a service without `image`."""
    return f"{stack}-{service.cursor.path.rpartition('.')[2]}".lower()


def report_missing(service: Section) -> None:
    """Report that a service has neither an image nor `build`."""
    if empty := (service.cursor.entries() or {}).get("image"):
        empty.fault("is empty; name the image to run")
    else:
        service.cursor.fault(
            "needs an `image`; or `x-meshswarm: {runtime: process}` to run it without one"
        )


def pull_policy(service: Section) -> str:
    """Return when the image of a service is pulled. Intervals are in seconds: `every_3600s`."""
    policy: str = service.get("pull_policy", "missing")
    after_s: float | None = service.get("pull_refresh_after")
    if policy == "refresh":
        if after_s:
            return f"every_{after_s:.0f}s"
        service.at("pull_policy").warn(
            "the image is pulled only if it is missing: say how old it may be, "
            "`pull_refresh_after: 12h`"
        )
        return "missing"
    if after_s is not None:
        service.at("pull_refresh_after").warn("has no effect without `pull_policy: refresh`")
    if not policy.startswith("every_"):
        return policy
    return f"every_{parse_text.duration(policy.removeprefix('every_')):.0f}s"


def to_build(services: dict[str, Section], stack: str) -> tuple[Build, ...]:
    """Return the images to build: those of services with `build` and without `image`."""
    return tuple(
        Build(service=key, image=image_of(section, stack), command=_command(section, stack))
        for key, section in sorted(services.items())
        if "build" in section.places and "image" not in section.places
    )


def _command(service: Section, stack: str) -> str:
    build = service.get("build")
    options = build if isinstance(build, dict) else {"context": build}
    words = ["docker", "build", "-t", image_of(service, stack)]
    context = str(options.get("context") or ".")
    is_remote = "://" in context or context.startswith("git@")
    if not is_remote:
        context = _from_project(service.at("build"), context)
    if file := options.get("dockerfile"):
        words += ["-f", file if is_remote else posixpath.join(context, file)]
    for key in ("target", "network"):
        if options.get(key):
            words += [f"--{key}", options[key]]
    if platforms := options.get("platforms"):
        words += ["--platform", ",".join(platforms)]
    for name, written in options.get("args", {}).items():
        value = service.cursor.session.variables.get(name) if written is None else written
        if value is not None:
            words += ["--build-arg", f"{name}={value}"]
    others = ", ".join(sorted(options.keys() - _IN_COMMAND))
    return shlex.join([*words, context]) + (f"  # add the options for: {others}" if others else "")


def _from_project(place: Cursor, context: str) -> str:
    """Return the path of a build's context from the project directory.

    An included or extended file may be in another folder.
    """
    if place.kind == "a mapping":
        place = (place.entries() or {}).get("context", place)
    start = place.session.directory
    if place.directory == start or context.startswith(("/", "~")):
        return context
    return f"./{posixpath.relpath(posixpath.join(place.directory, context), start)}"
