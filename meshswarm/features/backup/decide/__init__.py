"""Decide what a backup saves, which backups stay, and how data comes back."""
