"""What each release has added to logs and snapshots. `store.versions` uses these lists."""
