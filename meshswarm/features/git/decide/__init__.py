"""The pure decisions about git repositories."""
