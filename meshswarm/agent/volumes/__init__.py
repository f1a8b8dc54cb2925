"""Read and write the data of this node's volumes, and move it between nodes."""
