"""Keep the volume sets of a node on btrfs, and show them to its engine."""
