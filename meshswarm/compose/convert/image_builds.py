"""Read the values under `build`, and the name and pull policy of a service's image."""

from meshswarm.compose.attributes import parse_text, value_types
from meshswarm.compose.attributes.located_value import Cursor, Section

POLICY = "build"
"""The `pull_policy` of an image that no registry has."""


def build(cursor: Cursor) -> Section | None:
    """Read how an image is built: the path of its context, or a mapping."""
    if cursor.is_text:
        return Section(cursor=cursor, values={"context": value_types.text(cursor)}, places={})
    found: Section | None = value_types.section(cursor)
    if found is None:
        return None
    if {"dockerfile", "dockerfile_inline"} <= found.places.keys():
        found.at("dockerfile_inline").fault("does not go with `dockerfile`; remove one of the two")
    if found.get("isolation", "default") != "default":
        found.at("isolation").warn("has no effect: engines on Linux have only `default`")
    return found


def contexts(cursor: Cursor) -> dict[str, str]:
    """Read `additional_contexts`: a mapping of names to folders or images, or a list of
    `NAME=CONTEXT`."""
    if not cursor.is_list:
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
    for name, path in found.items() if cursor.is_list else ():
        if path is None and name != "default":
            cursor.fault(f"`{name:.80}` is not an SSH key: write `default`, or NAME=PATH")
    return found


def secret_uses(root: Section) -> list[tuple[str, Cursor]]:
    """Return the name and the place of each secret that a build uses."""
    return [
        (use if isinstance(use, str) else use.get("source", ""), place)
        for user in (*root.get("services", {}).values(), *root.get("jobs", {}).values())
        for use, place in (user.get("build") or {}).get("secrets", ())
    ]


def check_secrets(root: Section) -> None:
    """Report secrets of builds that the file does not define."""
    for key, place in secret_uses(root):
        if key not in root.get("secrets", {}):
            place.fault(f"there is no `{key:.80}` under the file's own `secrets`")


def flag_or_text(cursor: Cursor) -> str:
    """Read a string, or true or false without quotes."""
    return value_types.text(cursor) if cursor.is_text else str(value_types.strict_flag(cursor))


def image_of(service: Section, stack: str) -> str:
    """Return the name that Compose gives the image of a service without `image`."""
    return f"{stack}-{service.cursor.path.partition('.')[2]}".lower()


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
