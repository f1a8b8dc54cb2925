"""Read and write the data of this node's volumes, as tar streams."""
