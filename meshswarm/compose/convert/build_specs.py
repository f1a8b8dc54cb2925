"""Turn the `build` attributes of services and jobs into `Build` values, and read their images."""

import posixpath
import re
from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.compose.attributes import parse_text, value_types
from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.resolved import attributes as resolved_attributes
from meshswarm.compose.resolved import values as resolved_values
from meshswarm.model.build import Recipe
from meshswarm.model.stack import StackSpec

# --- the values under `build`, and the name and pull policy of an image ---------------------------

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


def chosen_for_preview(defined: Section, key: str) -> str:
    """Return the value that a preview's variables give a secret; empty if they give none."""
    return defined.cursor.variable("PREVIEW_SECRET_" + re.sub(r"[^A-Z0-9]", "_", key.upper())) or ""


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


# --- to `Build` values ----------------------------------------------------------------------------


@frozen(kw_only=True)
class BuildSecret:
    """A secret that steps mount by `id`. An external secret has neither `file` nor `value`."""

    id: str
    file: str | None = None
    value: str | None = field(default=None, repr=False)


@frozen(kw_only=True)
class Build:
    """How the image of a service or job is built."""

    service: str
    """The name of the service or job in the file."""
    where: str
    """The place of `build`: `compose.yml:4, services.web.build`."""
    recipe: Recipe
    """Its first name is the image that the service runs."""
    folder: str = ""
    """The absolute path of the context; empty if the context is remote."""
    inline: str | None = None
    platforms: tuple[str, ...] = ()
    is_named: bool = False
    """Whether the file names the image, so that a registry may have it."""
    is_always: bool = False
    """Whether every deploy builds the image: `pull_policy: build`."""
    secrets: tuple[BuildSecret, ...] = ()
    contexts: Mapping[str, str] = Factory(dict)
    buildx_options: Mapping[str, tuple[str, ...]] = Factory(dict)
    """The options of `docker buildx build` for each further attribute that needs buildx."""
    withheld: frozenset[str] = frozenset()
    """The paths in the context that the image must not get: the secrets of another stack."""

    @property
    def image(self) -> str:
        """Return the name of the image that the service runs."""
        return self.recipe.names[0]

    @property
    def needs_buildx(self) -> list[str]:
        """Return the attributes that the engine's API does not take."""
        given = {"secrets": self.secrets, "additional_contexts": self.contexts}
        return [key for key, value in given.items() if value] + list(self.buildx_options)


def builds_of(root: Section, spec: StackSpec) -> tuple[Build, ...]:
    """Return the builds of all services and jobs that have an image."""
    images = {service.name: service.task.image for service in spec.services}
    images |= {job.name: job.service.task.image for job in spec.jobs}
    sections: dict[str, Section] = {**root.get("services", {}), **root.get("jobs", {})}
    return tuple(
        _build(key, section, image, root.get("secrets", {}))
        for key, section in sorted(sections.items())
        if section.get("build") is not None and (image := images.get(f"{spec.name}_{key}"))
    )


def _build(key: str, service: Section, image: str, secrets: Mapping[str, Section]) -> Build:
    place, how = service.at("build"), service.get("build")
    context = _located(how.at("context"), how.get("context") or ".")
    is_local = posixpath.isabs(context)
    file = place.node.origin.file or place.session.report.file
    return Build(
        service=key,
        where=f"{file}:{place.line}, {place.path}",
        recipe=_recipe(how, image, "" if is_local else context, service.get("platform") or ""),
        folder=context if is_local else "",
        inline=how.get("dockerfile_inline"),
        platforms=tuple(how.get("platforms", ())),
        is_named="image" in service.places,
        is_always=service.get("pull_policy") == POLICY,
        secrets=tuple(_secret(use, secrets) for use, _ in how.get("secrets", ())),
        contexts={
            name: _located(how.at("additional_contexts"), path)
            for name, path in how.get("additional_contexts", {}).items()
        },
        buildx_options=_buildx_options(how, is_local),
    )


def _recipe(how: Section, image: str, remote: str, platform: str) -> Recipe:
    place = how.at("args")
    args = {k: place.variable(k) if v is None else v for k, v in how.get("args", {}).items()}
    return Recipe(
        names=tuple(dict.fromkeys((image, *how.get("tags", ())))),
        remote=remote,
        dockerfile=how.get("dockerfile") or "Dockerfile",
        target=how.get("target", ""),
        platform=platform,
        args={name: value for name, value in args.items() if value is not None},
        labels=how.get("labels", {}),
        cache_from=tuple(cache for cache in _caches(how) if "=" not in cache),
        no_cache=how.get("no_cache", False),
        pull=how.get("pull", False),
        network=how.get("network", ""),
        extra_hosts=tuple(how.get("extra_hosts", ())),
        shm_size=how.get("shm_size", 0),
        ulimits={
            name: (ulimit["soft"], ulimit["hard"])
            for name, ulimit in how.get("ulimits", {}).items()
        },
    )


def _caches(how: Section) -> list[str]:
    return [source.removeprefix("type=registry,ref=") for source in how.get("cache_from", ())]


def _buildx_options(how: Section, is_local: bool) -> dict[str, tuple[str, ...]]:
    place = how.at("ssh")
    keys = [
        f"{name}={resolved_values.absolute(place.directory, path, _home(place))}" if path else name
        for name, path in how.get("ssh", {}).items()
    ]
    caches = zip(how.get("cache_from", ()), _caches(how), strict=True)
    found = {
        "ssh": [f"--ssh={key}" for key in keys],
        "cache_from": [f"--cache-from={written}" for written, short in caches if "=" in short],
        "cache_to": [f"--cache-to={target}" for target in how.get("cache_to", ())],
        "no_cache_filter": [
            f"--no-cache-filter={stage}" for stage in how.get("no_cache_filter", ())
        ],
        "entitlements": [f"--allow={entitlement}" for entitlement in how.get("entitlements", ())],
        "privileged": ["--allow=security.insecure"] if how.get("privileged") else [],
    }
    for key in ("provenance", "sbom"):
        if how.get(key, "").lower() not in ("", "false"):
            found[key] = [f"--{key}={how.get(key)}"]
    options = {key: tuple(words) for key, words in found.items() if words}
    if not is_local and how.get("dockerfile_inline") is not None:
        options["dockerfile_inline"] = ()  # the API takes a Dockerfile only inside the context
    return options


def _secret(use: Section | str, secrets: Mapping[str, Section]) -> BuildSecret:
    name = source = use if isinstance(use, str) else use.get("source", "")
    if isinstance(use, Section):
        name = use.get("target", source)
        for key in sorted(use.places.keys() & {"uid", "gid", "mode"}):
            use.at(key).warn(f"has no effect in a build: write `RUN --mount=type=secret,{key}=...`")
    defined = secrets.get(source)
    if defined is None:  # `check_secrets` has reported it
        return BuildSecret(id=name)
    if defined.cursor.session.is_preview:
        return BuildSecret(id=name, value=chosen_for_preview(defined, source))
    variable = defined.get("environment")
    value = defined.at("environment").variable(variable) if variable else defined.get("content")
    return BuildSecret(id=name, file=defined.get("file"), value=value)


def _located(place: Cursor, context: str) -> str:
    """Return a URL as it is, and a path as an absolute one."""
    return str(resolved_attributes.context(place.directory, _home(place))(context))


def _home(place: Cursor) -> str:
    return place.session.variables.values.get("HOME", "")
