"""Failures with a task's data that only a person can mend. The task waits instead of failing."""

import shlex

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.formats.text_codes import GONE_FROM
from meshswarm.model.task import Reason


class DataGone(RuntimeFailure):
    """Raised if a volume or path that has held a task's data is no longer on this node."""

    def __init__(self, name: str, node_name: str, remedy: str) -> None:
        forget = shlex.join(("meshswarm", "volume", "forget", name, "--node", node_name))
        super().__init__(
            Reason.MOUNT_FAILED,
            f"it waits for its data{GONE_FROM.format(name=name)} node {node_name}. {remedy}; "
            f"or start without that data: `{forget}`",
        )


class DataInUse(RuntimeFailure):
    """Raised if a program outside the cluster writes to a task's data."""
