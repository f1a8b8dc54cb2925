"""Reach programs outside the cluster from a manager: by HTTP, or by running a command."""
