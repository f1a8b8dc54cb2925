"""Keep a limited key from the files of other stacks' projects, which travel as blobs."""

import re
from collections.abc import Iterator

from meshswarm.errors import Denied
from meshswarm.model.image import Manifest
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import UNSENT
from meshswarm.store.view import View

SUBPATH_ENGINE = 26
"""The first engine that mounts a part of a volume without following links out of it."""


def stacks_in_manifest(view: View, manifest: Manifest) -> Iterator[str]:
    """Yield the stacks whose files the manifest claims to be, or lists among its blobs."""
    digests = {blob.digest for blob in manifest.blobs()}
    for other in (manifest, *(image.manifest for image in view.images.values())):
        if other.files is not None and other.config.digest in digests:
            yield other.files.stack


def stacks_in_mounts(view: View, spec: ServiceSpec) -> Iterator[str]:
    """Yield the stacks whose files the service mounts. Raises `Denied` for an unsafe mount."""
    present = view.service_named(spec.name)
    had = present.spec.task.mounts if present else ()
    for mount in spec.task.mounts:
        if mount.content not in ("", UNSENT):
            image = view.images.get(mount.content)
            if image is None or image.manifest.files is None:
                message = f"the cluster does not have the files for {mount.target}"
                raise Denied(message, hint="deploy the project again")
            yield image.manifest.files.stack
        if mount.is_part_of_folder and mount not in had and (node := _with_old_engine(view)):
            raise Denied(
                f"a key that is limited to stacks may not mount a part of {mount.project_path} "
                f"while the engine of {node} is older than version {SUBPATH_ENGINE}",
                hint=f"mount {mount.project_path} itself, or let an admin deploy it once",
            )


def _with_old_engine(view: View) -> str:
    for node in view.sorted_nodes():
        major = re.match(r"\d{1,6}", node.description.engine_version)
        if major and int(major[0]) < SUBPATH_ENGINE:
            return node.name
    return ""
