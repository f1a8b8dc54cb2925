"""Encrypt what a node keeps on its disk (data keys, their file, other files), and its datagrams."""
