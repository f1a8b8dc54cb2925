"""Define the codes that stored rows and messages between nodes carry as text.

Released versions have written these texts and still read them, so no value here may ever change.
Code reads no other text of ours. To show people other words, add them to `_WORDS`.
A new fact gets a field or an enumeration instead.
"""

import re

# The message of a node.
GONE = "it was left behind when the cluster was restored from a backup"

# The cause or the failure of a takeover, the start of a primary's obstacle, a snapshot's label.
FAILBACK = "the way back"
CROWDED = "it had no room for the tasks"
FAILING = "a task kept failing there"
TOO_OLD = "the copy may lack more writes than `max_loss` allows"
DATA_GONE = "its volume pool no longer has the data of"
BEFORE_DEPLOY = "before a deploy"

# Parts of the message of a task, a backup's run or a rollout.
ON_NO_NODE = "is on no node that answers"
GONE_FROM = ": {name} is gone from"
KEPT_ON = " is kept on "
USER_ROLLBACK = "a user wants"

# The starts of a quote of what a task, or a check, hook or dump command in it, has printed.
_OUTPUT = re.compile(r", last lines?: |(health check failed|probe failed|with exit code -?\d+): ")

# The gap in a log that closes by itself, and the gap that is not certain.
COPYING = "its node is still copying it"
ROTATED = "it is near its node's `log_bytes_max`, beyond which the oldest lines are dropped"

# Parts of a node's report about a published port.
CANNOT_LISTEN = "it cannot listen on port {port}/{protocol} "
IN_CONTAINER = "in the container with the address"

# Parts of the trouble of a git source, and of the reason and the drift of its stack.
OF_STACK = "stack {name}: "
KEY_REFUSED = "refuses the cluster's deploy key"
PUSH_BRANCH = "push the branch, or name another with --branch; tags and commits cannot be followed"
LEAVES_DATA = "a service would start without its data"
HARMS_DATABASE = "a database would ignore or refuse this change"
FIELDS_CHANGED = "changed "

# Parts of the errors of a build, a mesh call, a webhook and a pool's provider.
ENGINE_SILENT = "its Docker engine does not answer"
ENGINE_STOPPED = "the Docker engine stopped "
UNKNOWN_TABLE = "no table "
UNKNOWN_METHOD = "`{name:.100}`"
WEBHOOK_ANSWERED = "the webhook answered {status}"
MAIL_REFUSED = "the mail server refused the message with {status}"
NO_CONNECTION = "no connection to {name}: "
ADD_FAILED, REMOVE_FAILED, LIST_FAILED = "`add` failed: ", "`remove` failed: ", "`list` failed: "

# The part of a failed revision's reason that names its migration.
FAILED_JOB = "job {name} "

# Parts of the effects of commands.
TO_REVISION = " to revision "
REFUSED = "refused: "

_WORDS = {CROWDED: "it lacked the capacity for the tasks"}


def in_words(text: str) -> str:
    """Return the words for people if the text is a code that has any, or else the text itself."""
    return _WORDS.get(text, text)


def without_output(text: str) -> str:
    """Return the text up to its first quote of a task's output, which may have a password.

    The rest goes too, because a quote has no certain end.
    """
    if (quote := _OUTPUT.search(text)) is None:
        return text
    start = text[: quote.start()] + (quote[1] or "")
    return start + ")" * (start.count("(") - start.count(")"))


TO_GRANT = "an admin grants it with: "
"""Begins the hint of a refused power, which is stored in the reason of a git commit."""
