"""Encrypt what a node keeps on its disk: data keys, the file that holds them, encrypted files."""
