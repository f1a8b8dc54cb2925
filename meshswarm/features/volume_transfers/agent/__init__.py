"""Take this node's steps of volume transfers."""
