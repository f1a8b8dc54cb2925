"""The part of the leader that polls repositories, and has child processes deploy them."""
