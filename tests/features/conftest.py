"""The features' parts on the agent are tested over the same fake engine as the agent."""

from tests.agent.conftest import engine  # noqa: F401 - pytest finds the fixture here
