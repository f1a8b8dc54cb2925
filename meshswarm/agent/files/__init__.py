"""Give tasks their configs, secrets and project folders as files."""
