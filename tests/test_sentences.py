"""No code reads a sentence that was written for people, so anybody can reword any message."""

import ast
import re
from pathlib import Path

from meshswarm import errors
from meshswarm.formats import text_codes

PACKAGE = Path(__file__).parents[1] / "meshswarm"

OF_OTHER_PROGRAMS = (
    "actions/doctor/host_checks.py",
    "actions/hosts/",
    "agent/fence/kernel.py",
    "agent/network/",
    "agent/runtimes/docker/",
    "agent/runtimes/process/fork_server.py",
    "agent/volumes/folders.py",
    "api/connections.py",
    "api/git_hooks.py",
    "cli/main.py",
    "cli/suggestions.py",
    "features/backup/restic.py",
    "features/builds/agent/",
    "features/disks/agent/inventory.py",
    "features/entry/agent/",
    "features/entry/leader/acme_program.py",
    "features/git/program/",
    "features/standby/agent/pools/live_volumes.py",
    "features/standby/agent/mirror/guards.py",
    "features/standby/agent/postgres/",
    "formats/sops_files.py",
    "model/job.py",
    "model/network.py",
    "model/registry.py",
    "network/rules.py",
    "store/lookups/backups.py",
)
"""Modules that read the output of Docker, git, restic and the like, or build their commands."""

OF_OUR_FORMATS = (
    "actions/git/sources.py",
    "cli/cluster/summary.py",
    "cli/manual.py",
    "compose/attributes/table.py",
    "features/alerts/decide/firing.py",
    "features/backup/decide/addresses.py",
    "formats/text_codes.py",
    "reports/explain/ways_out.py",
    "reports/git.py",
)
"""Modules that read a format, such as a command line, a key, or the `hint:` of a stored error."""

STILL_REWORDING = ("cli/services/why.py",)
"""Modules that shorten a message by its words before they show it. No decision depends on that."""

STORED_NAMES = {"CLOCK_SET", "CLUSTER", "DISK_LOW", "DISK_OK", "SHUT_DOWN", "SHUTTING_DOWN"}
"""Values in JSON that consist of two words, such as the names of events."""

SHARED_CONSTANTS = {
    "actions/git/deploying.py": {"UNCHANGED"},
    "children/dashboard.py": {"UNNAMED"},
    "compose/load.py": {"NO_NAME"},
    "reports/problems/managers.py": {"THIS_MACHINE"},
}
"""Sentences that one process writes and recognises by the same constant. They may be reworded."""

TEXT_METHODS = re.compile(
    "(starts|ends)with|r?partition|r?split|remove(pre|suf)fix|replace|find|index|count"
    "|search|match|fullmatch|sub|findall"
)
WORDS = re.compile(r"[a-z`:;] [a-z`]{2}|[a-z]{2}[:;]? ", re.IGNORECASE)


def has_words(node, constants):
    """Return whether the expression is, lists or formats a text with words in it."""
    match node:
        case ast.Constant(value=str() as text):
            return bool(WORDS.search(text))
        case ast.Name(id=name):
            return name in constants
        case ast.JoinedStr(values=parts) | ast.Tuple(elts=parts) | ast.Set(elts=parts):
            return any(has_words(part, constants) for part in parts)
        case ast.Call(func=ast.Attribute(attr="format", value=text)):
            return has_words(text, constants)
        case ast.Call(func=ast.Attribute(attr="compile"), args=[text, *_]):
            return has_words(text, constants)
    return False


def constants_with_words(tree):
    return {
        node.targets[0].id
        for node in tree.body
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name)
        if has_words(node.value, ())
    }


def looked_for(node):
    """Return the expressions that this node compares, or looks for in a text."""
    match node:
        case ast.Compare(ops=[ast.Eq() | ast.NotEq() | ast.In() | ast.NotIn()]):
            return [node.left, *node.comparators]
        case ast.Call(func=ast.Attribute(attr=method, value=value), args=[first, *_]):
            return [value, first] if TEXT_METHODS.fullmatch(method) else []
        case ast.MatchValue(value=value):
            return [value]
    return []


def readings(sources):
    """Yield each place in these modules, by path, that reads words other than text codes."""
    trees = {path: ast.parse(source) for path, source in sources.items()}
    own = {path: constants_with_words(tree) for path, tree in trees.items()}
    for path, tree in trees.items():
        constants = set(own[path])
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom) and node.module != text_codes.__name__:
                origin = node.module.removeprefix("meshswarm.").replace(".", "/") + ".py"
                constants |= own.get(origin, set()) & {name.name for name in node.names}
        constants -= {"NO_QUORUM", *STORED_NAMES, *SHARED_CONSTANTS.get(path, ())}
        for node in ast.walk(tree):
            if any(has_words(part, constants) for part in looked_for(node)):
                yield f"{path}:{node.lineno}: {ast.unparse(node)[:90]}"


def test_no_code_reads_a_sentence():
    """Give the fact a field or a class. Only what a release has stored may be a text code."""
    sources = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    found = sorted(readings(sources))
    allowed = (*OF_OTHER_PROGRAMS, *OF_OUR_FORMATS, *STILL_REWORDING)
    assert [] == [path for path in found if not path.startswith(allowed)]


def test_the_search_finds_each_way_to_read_a_sentence():
    lines = [
        "from meshswarm.a import FULL",
        "row.message == FULL",
        "f': {name} is gone' in said",
        "error.hint.partition('; then ')",
        "said.startswith((FULL, other))",
        "re.search('no .* left', said)",
        "row.kind == 'volume' or name.startswith(f'{stack}_')",
    ]
    found = readings({"a.py": "FULL = 'its disk is full'", "b.py": "\n".join(lines)})
    assert [2, 3, 4, 5, 6] == sorted(int(path.split(":")[1]) for path in found)


def test_text_codes_keep_the_values_that_releases_have_stored():
    """To reword one for people, give it words in `text_codes`, and leave its value."""
    codes = {name: text for name, text in vars(text_codes).items() if re.match("[A-Z]", name)}
    assert {**codes, "NO_QUORUM": errors.NO_QUORUM} == {
        "GONE": "it was left behind when the cluster was restored from a backup",
        "FAILBACK": "the way back",
        "CROWDED": "it had no room for the tasks",
        "FAILING": "a task kept failing there",
        "TOO_OLD": "the copy may lack more writes than `max_loss` allows",
        "DATA_GONE": "its volume pool no longer has the data of",
        "BEFORE_DEPLOY": "before a deploy",
        "ON_NO_NODE": "is on no node that answers",
        "GONE_FROM": ": {name} is gone from",
        "KEPT_ON": " is kept on ",
        "USER_ROLLBACK": "a user wants",
        "COPYING": "its node is still copying it",
        "ROTATED": "it is near its node's `log_bytes_max`, beyond which the oldest lines "
        "are dropped",
        "CANNOT_LISTEN": "it cannot listen on port {port}/{protocol} ",
        "IN_CONTAINER": "in the container with the address",
        "OF_STACK": "stack {name}: ",
        "KEY_REFUSED": "refuses the cluster's deploy key",
        "PUSH_BRANCH": "push the branch, or name another with --branch; tags and commits "
        "cannot be followed",
        "LEAVES_DATA": "a service would start without its data",
        "HARMS_DATABASE": "a database would ignore or refuse this change",
        "FIELDS_CHANGED": "changed ",
        "ENGINE_SILENT": "its Docker engine does not answer",
        "ENGINE_STOPPED": "the Docker engine stopped ",
        "UNKNOWN_TABLE": "no table ",
        "UNKNOWN_METHOD": "`{name:.100}`",
        "WEBHOOK_ANSWERED": "the webhook answered {status}",
        "MAIL_REFUSED": "the mail server refused the message with {status}",
        "NO_CONNECTION": "no connection to {name}: ",
        "ADD_FAILED": "`add` failed: ",
        "REMOVE_FAILED": "`remove` failed: ",
        "LIST_FAILED": "`list` failed: ",
        "FAILED_JOB": "job {name} ",
        "TO_REVISION": " to revision ",
        "REFUSED": "refused: ",
        "TO_GRANT": "an admin grants it with: ",
        "NO_QUORUM": "start the missing managers; only if most managers are lost for good, "
        "with their disks: `meshswarm cluster recover`, on the host of one that is left",
    }


def test_a_text_code_may_have_other_words_for_people():
    assert text_codes.in_words(text_codes.CROWDED) == "it lacked the capacity for the tasks"
    assert text_codes.in_words("its engine does not answer") == "its engine does not answer"


def test_a_caller_replaces_the_outlook_of_an_error_without_reading_it():
    error = errors.Unavailable("web fails; see its log", outlook="the cluster starts it again")
    assert str(error) == "web fails; see its log; the cluster starts it again"
    error.replace_outlook("")
    assert str(error) == "web fails; see its log"
    plain = errors.Unavailable("no leader; nothing was changed")
    plain.replace_outlook("the change holds")
    assert str(plain) == "no leader; nothing was changed"
