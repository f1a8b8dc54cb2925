"""Keep the volume groups of a node on btrfs, and show them to its engine."""
