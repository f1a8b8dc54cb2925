"""meshswarm: a container orchestrator on Raft and an encrypted ZeroMQ mesh.

ARCHITECTURE.md beside this file is the map of the core, the features and the front ends.
"""

from importlib import import_module

__version__ = "0.7.0.dev0"
__all__ = [
    "AsyncCluster",
    "Cluster",
    "DeployReport",
    "ExecResult",
    "Line",
    "MeshswarmError",
    "Result",
    "Table",
    "View",
    "connect",
]


def __getattr__(name: str) -> object:
    """Load the names of `__init__.pyi` on first use, since every command imports this module."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("meshswarm.sdk.public"), name)
