"""Send messages about trouble to webhooks and commands."""
