"""Turn the `build` attributes of services and jobs into `Build` values."""

import posixpath
from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.convert.image_builds import POLICY
from meshswarm.compose.resolved import attributes as resolved_attributes
from meshswarm.compose.resolved import values as resolved_values
from meshswarm.model.build import Recipe
from meshswarm.model.stack import StackSpec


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
    variable = defined.get("environment")
    value = defined.at("environment").variable(variable) if variable else defined.get("content")
    return BuildSecret(id=name, file=defined.get("file"), value=value)


def _located(place: Cursor, context: str) -> str:
    """Return a URL as it is, and a path as an absolute one."""
    return str(resolved_attributes.context(place.directory, _home(place))(context))


def _home(place: Cursor) -> str:
    return place.session.variables.values.get("HOME", "")
