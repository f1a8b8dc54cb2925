"""Keep logs for some days: those of removed tasks on their node, and a copy of all on a manager."""
