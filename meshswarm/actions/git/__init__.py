"""Add and change the repositories that the cluster follows, and deploy their checkouts."""
