"""Follow git repositories: the leader deploys each stack that a new commit changes."""
