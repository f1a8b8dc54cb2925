"""Bring images to this node's engine over the mesh, and pass their layers on to other nodes.

`service` connects the parts. `docs/internals/images.md` explains the design.
"""
