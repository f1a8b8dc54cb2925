"""Move a volume to another node, or replace its data, while its tasks are stopped."""
