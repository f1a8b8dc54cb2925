"""Find out what a commit has for one stack, without a cluster."""

import hashlib
import json
from collections.abc import Mapping
from contextlib import closing
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any

import attrs

from meshswarm.actions.builds.context import sources_of
from meshswarm.actions.git.checkout import (
    load_folder,
)
from meshswarm.actions.stacks.folder_archive import FolderArchive
from meshswarm.compose.load import Loaded
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.model.build import Recipe
from meshswarm.model.git import Folder, Reading, SyncOutcome, reason_of
from meshswarm.model.image import ProjectPath
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec

_UNORDERED = {
    StackSpec: ("services", "jobs", "configs", "secrets"),
    ServiceSpec: ("depends_on",),
    Recipe: ("extra_hosts",),
}
"""The tuples that have the order of keys in the file, which has no effect on a deploy.

The order of `networks` and `extra_hosts` of a task has an effect: a deploy replaces the task.
"""


def read_folder(root: Path, folder: Folder, identity: str, key: bytes) -> Reading:
    """Return the stack's fingerprint, or why it has none. The same fault gives the same reading."""
    path, stack = folder.path, folder.stack
    try:
        load = partial(load_folder, is_named=folder.is_named, preview_host=folder.preview_host)
        if loaded := load(root, path, stack, identity=identity):
            return Reading(fingerprint=fingerprint(loaded, key))
        outcome = SyncOutcome.MISSING
        reason = f"the leader looked in {path}; the stack stays as it is"
    except Unavailable as error:  # such as a missing program
        return Reading(fingerprint=b"", reason=reason_of(error))
    except MeshswarmError as error:
        outcome, reason = SyncOutcome.REFUSED, reason_of(error)
    digest = hashlib.blake2b(reason.encode(), digest_size=16).digest()
    return Reading(fingerprint=digest, outcome=outcome, reason=reason)


def fingerprint(loaded: Loaded, key: bytes) -> bytes:
    """Return 16 bytes for a stack. They are keyed, so they do not help to guess a secret."""
    specs = (*loaded.spec.services, *(job.service for job in loaded.spec.jobs))
    mounts = [mount for spec in specs for mount in spec.task.mounts]
    mounts += [mount for use in loaded.folders for mount in use.mounts]
    large = {mount.project_path for mount in mounts if mount.content}
    parts = (
        loaded.spec,
        loaded.without_replicas,
        {f"{content.kind.value} {content.name}": content for content in loaded.files},
        {path: _digest_of(loaded, path) for path in large},
        # An option such as `network` is not a source, but it may mend a build that has failed.
        {
            build.service: (sources_of(build, loaded.builds), build.recipe)
            for build in loaded.builds
        },
    )
    return hashlib.blake2b(_text(parts).encode(), key=key, digest_size=16).digest()


def _digest_of(loaded: Loaded, path: str) -> str:
    name = ProjectPath(stack=loaded.spec.name, path=path)
    with closing(FolderArchive(loaded.directory, name, is_exact=False)) as archive:
        while archive.read(archive.blob.size, 1):
            pass
        return archive.blob.digest


def _text(value: object) -> str:
    return json.dumps(value, default=_plain, sort_keys=True)


def _plain(value: Any) -> object:
    """Return a value for JSON. Defaults are left out, so that a release can add fields."""
    match value:
        case Enum():
            return value.value
        case bytes():
            return hashlib.sha256(value).hexdigest()
        case Mapping():
            return dict(value)
        case set() | frozenset():
            return sorted(value, key=_text)
    found, unordered = {}, _UNORDERED.get(type(value), ())
    for field in attrs.fields(type(value)):
        own, default = getattr(value, field.name), field.default
        if hasattr(default, "factory"):
            default = default.factory(value) if default.takes_self else default.factory()
        if field.eq and own != default:
            found[field.name] = sorted(own, key=_text) if field.name in unordered else own
    return found
