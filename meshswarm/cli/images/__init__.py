"""`meshswarm image`: send images to the nodes over the mesh, list them, and remove them."""
