"""Add and remove workers as the load needs them, through a provider."""
