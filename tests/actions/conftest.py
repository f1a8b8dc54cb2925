"""A deploy keeps its notes in a folder of the test."""

from tests.cli.conftest import _own_folders  # noqa: F401
