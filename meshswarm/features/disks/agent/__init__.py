"""Watch the free space on the disks of this node, list what takes it, and free it."""
