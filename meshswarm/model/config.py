"""Define configs: the cluster keeps a config's content and gives it to tasks as a file."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.ids import Version

OWNER_LABEL = "io.meshswarm.stack"
"""The label of a config or secret with the name of the stack whose Compose file defines it."""

PATH_LABEL = "io.meshswarm.path"
"""The label of a config with the path of its file in the project."""

UNDATED_LABEL = "io.meshswarm.undated"
"""The label of a config that fills a volume: the digest of its data without the files' times."""


@frozen(kw_only=True, weakref_slot=False)
class Config:
    """A config in the store. `name` is its key, `data` the content of the file."""

    name: str
    data: bytes
    labels: Mapping[str, str] = Factory(dict)
    version: Version
    created_at_ms: int
    updated_at_ms: int
