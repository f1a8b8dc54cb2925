"""Decide which images are built, for which platform, and in which order."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from attrs import evolve

from meshswarm.compose.convert.build_specs import Build
from meshswarm.errors import Invalid
from meshswarm.features.builds.agent.dockerfile import images_in
from meshswarm.model.image import familiar

_SERVICE = "service:"


def in_order(
    wanted: Iterable[Build], every: Sequence[Build], dockerfile_of: Callable[[Build], str]
) -> list[Build]:
    """Return the wanted builds, each after the builds of the images that it uses.

    Builds that differ only in their names become one.

    :raises Invalid: if builds need each other, or different ones have the same name.
    """
    by_name = _by_name(every)
    ordered: dict[str, Build] = {}

    def add(build: Build, path: tuple[str, ...]) -> None:
        if build.service in path:
            circle = " -> ".join((*path[path.index(build.service) :], build.service))
            raise Invalid(f"builds need each other's images: {circle}", where=build.where)
        if build.service in ordered:
            return
        recipe, others = build.recipe, _service_contexts(build, every)
        needed, bases = list(others.values()), []
        for image in images_in(dockerfile_of(build), recipe.args, recipe.target):
            if image in build.contexts:
                continue
            if (other := by_name.get(familiar(image), build)) == build:
                bases.append(image)
            else:
                needed.append(other)
        for other in needed:
            add(by_name[familiar(other.image)], (*path, build.service))
        images = {name: f"docker-image://{other.image}" for name, other in others.items()}
        ordered[build.service] = evolve(
            build, recipe=evolve(recipe, bases=tuple(bases)), contexts={**build.contexts, **images}
        )

    for build in wanted:
        add(by_name[familiar(build.image)], ())
    return list(ordered.values())


def _by_name(builds: Sequence[Build]) -> Mapping[str, Build]:
    found: dict[str, Build] = {}
    essences = [(_essence(build), build) for build in builds]
    for essence, build in essences:
        alike = [other for its, other in essences if its == essence]
        names = tuple(dict.fromkeys(name for build in alike for name in build.recipe.names))
        shared = evolve(alike[0], recipe=evolve(build.recipe, names=names))
        for name in names:
            if (other := found.setdefault(familiar(name), shared)) != shared:
                raise Invalid(
                    f"{other.service} and {build.service} build different images named {name}",
                    where=build.where,
                    hint="give each its own `image`, or keep `build` at one of them",
                )
    return found


def _essence(build: Build) -> Build:
    """Return the build without the parts that have no effect on the image's content."""
    recipe = evolve(build.recipe, names=())
    return evolve(build, service="", where="", is_named=False, is_always=False, recipe=recipe)


def _service_contexts(build: Build, every: Sequence[Build]) -> dict[str, Build]:
    known = {_SERVICE + other.service: other for other in every}
    for source in build.contexts.values():
        if source.startswith(_SERVICE) and source not in known:
            raise Invalid(
                f"`{source:.80}` names no service with `build`",
                where=build.where,
                hint="if the service has `profiles`, choose one with --profile",
            )
    return {name: known[source] for name, source in build.contexts.items() if source in known}


def platform_for(build: Build, of_nodes: Collection[str], of_engine: str) -> str:
    """Return the platform to build for; empty for that of the engine.

    The service's `platform` decides, then `platforms`. Platforms that nodes have are preferred, and
    among them that of the engine, which needs no emulation.
    """

    def rank(platform: str) -> tuple[bool, bool]:
        short = "/".join(platform.split("/")[:2])
        return short not in of_nodes, short != of_engine

    if build.recipe.platform or build.platforms:
        return build.recipe.platform or min(build.platforms, key=rank)
    return "" if of_engine in of_nodes else min(of_nodes, default="")
