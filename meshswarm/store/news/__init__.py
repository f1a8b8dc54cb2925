"""List the additions of each release to logs and snapshots, for `releases`."""
