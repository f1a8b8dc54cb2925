"""meshswarm: a container orchestrator on Raft and an encrypted ZeroMQ mesh.

ARCHITECTURE.md beside this file is the map of the core, the features and the front ends.
"""

from meshswarm import moved

__version__ = "0.4.0.dev0"

moved.install()
