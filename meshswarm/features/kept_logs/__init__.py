"""Keep the logs of removed tasks for some days, in a bounded folder of their node."""
