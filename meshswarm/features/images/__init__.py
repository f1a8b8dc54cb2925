"""Send images to the nodes over the mesh, without a registry."""
