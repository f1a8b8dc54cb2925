"""Make a build use the base images that the engine has, as `docker build` does.

With a containerd store, BuildKit asks the registry first if the build comes through the engine's
API. So each base gets a further name that no registry has, and the Dockerfile uses that name.
"""

import io
import tarfile
from typing import IO, Any

from docker import errors
from docker.utils import parse_repository_tag

from meshswarm.errors import Invalid
from meshswarm.features.builds.agent.dockerfile import plain_images, renamed
from meshswarm.model.build import Recipe, name_on_node

MAX_DOCKERFILE_BYTES = 1 << 20


def use_local_bases(api: Any, recipe: Recipe, context: IO[bytes]) -> None:
    """Append the changed Dockerfile to the archive, where it replaces the first one. It blocks."""
    try:
        context.seek(0)
        with tarfile.open(fileobj=context, mode="r:") as archive:
            entry = archive.getmember(recipe.dockerfile)
            file = archive.extractfile(entry) if entry.isfile() else None
            if file is None or entry.size > MAX_DOCKERFILE_BYTES:
                return
            text = file.read().decode("utf-8-sig", errors="surrogateescape")
        names = _further_names(api, plain_images(text, recipe.args))
        if not names:
            return
        data = renamed(text, recipe.args, names).encode(errors="surrogateescape")
        entry.size = len(data)
        context.seek(0)
        with tarfile.open(fileobj=context, mode="a", format=tarfile.GNU_FORMAT) as archive:
            archive.addfile(entry, io.BytesIO(data))
        context.flush()
    except (tarfile.TarError, KeyError) as error:
        raise Invalid(f"the context is not an archive with {recipe.dockerfile}: {error}") from error


def _further_names(api: Any, images: set[str]) -> dict[str, str]:
    """Name the images that the engine has, unless their names can mean only one image."""
    names = {}
    for image in images:
        if "@" in image or ".invalid/" in image:
            continue
        try:
            image_id = api.inspect_image(image)["Id"]
        except errors.APIError:  # the builder reports a base that it cannot get either
            continue
        names[image] = name_on_node("", image)
        api.tag(image_id, *parse_repository_tag(names[image]))
    return names
