"""Create, check and fill the volumes of this node's containers."""
