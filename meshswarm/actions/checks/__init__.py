"""Refuse changes that cannot work, and warn of those that may surprise."""
