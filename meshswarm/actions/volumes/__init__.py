"""Look at the volumes of all nodes, and move, restore and remove them."""
