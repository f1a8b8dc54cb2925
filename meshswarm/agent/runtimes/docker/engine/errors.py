"""Translate a Docker engine's errors into a reason for programs and a sentence for users.

The engine wraps the actual cause in the names of all components that passed it on. Known errors get
a sentence of ours; from others the wrapping is removed.
"""

import re

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.registry import AnswerKind, RegistryAnswer, is_rate_limit, registry_of
from meshswarm.model.task import Reason

_WRAPPING = re.compile(
    r"(failed to create (shim )?task( for container)?: |OCI runtime create failed: |"
    r"runc create failed: |unable to start container process: |container_linux.go:\d+: |"
    r"driver failed programming external connectivity on endpoint \S+ \(\w+\): )+"
)

_SENTENCES = (
    # The engine's message, the reason, and our sentence. The first match decides.
    (
        r"Bind for (\S+) failed: port is already allocated|"
        r"listen (?:tcp|udp|sctp)\d? (\S+): bind: address already in use|"
        r"failed to bind host port (?:for )?(\S+?)(?:/\w+)?: address already in use",
        Reason.PORT_IN_USE,
        "{} is taken on this node",
    ),
    (
        r'exec: "(.*?)": (?:stat .*: no such file|executable file not found)|'
        r"exec (\S+): no such file or directory",
        Reason.COMMAND_NOT_FOUND,
        "the image has no command {!r}",
    ),
    (
        r'exec: "(.*?)": permission denied',
        Reason.COMMAND_NOT_FOUND,
        "the image's {!r} is not executable",
    ),
    (
        r"all predefined address pools have been fully subnetted|"
        r"non-overlapping IPv[46] address pool",
        Reason.ADDRESS_POOL_EXHAUSTED,
        "the engine has no address range left for another network: `docker network prune` frees "
        "those that nobody uses, `default-address-pools` in its daemon.json adds more",
    ),
    (
        r"iptables failed: .*(?:No chain/target/match by that name|Chain '\S+' does not exist)",
        Reason.NETWORK_FAILED,
        "the engine's firewall rules were deleted, as by `nft flush ruleset`: "
        "`systemctl restart docker` on this node restores them",
    ),
    (
        r"unknown runtime specified (\S+)|unknown or invalid runtime name: (\S+)",
        Reason.CREATE_FAILED,
        "the engine of this node has no runtime {}: install it and name it under `runtimes` in the "
        "engine's daemon.json, or keep the service to nodes that have it (`placement.constraints`)",
    ),
    (
        r"could not select device driver .* with capabilities: \[\[(.*?)\]\]|"
        r"failed to discover (GPU) vendor from CDI",
        Reason.START_FAILED,
        "the engine of this node has no driver for devices of the kind {}: install the vendor's "
        "container toolkit, or keep the service to nodes that have it (`placement.constraints`)",
    ),
    (
        r"should always set the Memory limit when using Memoryswap limit",
        Reason.CREATE_FAILED,
        "`memswap_limit` counts memory and swap together: it needs a `mem_limit` as well",
    ),
    (
        r"Minimum memoryswap limit should be larger than memory limit",
        Reason.CREATE_FAILED,
        "`memswap_limit` counts memory and swap together: it must not be less than `mem_limit`",
    ),
    (
        r"configured logging driver does not support reading",
        Reason.RUNTIME_UNAVAILABLE,
        "its log driver (`logging.driver`) lets nobody read the output back: look where that "
        "driver sends it",
    ),
    (
        r"no command specified",
        Reason.COMMAND_NOT_FOUND,
        "neither the service nor its image names a command",
    ),
)

_REASONS = (
    # The first that occurs in the engine's message decides; order matters.
    (Reason.PORT_IN_USE, "port is already allocated|address already in use|ports are not availabl"),
    (Reason.DISK_FULL, "no space left on device|disk quota exceeded|not enough space"),
    (Reason.IMAGE_NOT_FOUND, "does not match the specified platform|no matching manifest for"),
    (Reason.IMAGE_NOT_FOUND, "does not provide (the specified|any) platform"),
    (Reason.IMAGE_NOT_FOUND, "failed to resolve reference .*: not found"),
    (Reason.IMAGE_NOT_FOUND, "no such image|manifest unknown|manifest for .* not found"),
    (Reason.IMAGE_NOT_FOUND, "repository does not exist|pull access denied|invalid reference"),
    (Reason.MOUNT_FAILED, "invalid mount|invalid volume|bind source path|mount denied|mount path"),
    (Reason.MOUNT_FAILED, "error mounting|volume plugin|error while mounting|mounting volume"),
    (Reason.MOUNT_FAILED, "creating mount source path|get .*/volumes/|not a directory: unknown"),
)

_REGISTRY = re.compile(r'(?:Get|Head) "https?://([^/"]+)[^"]*": (?:.*: )?(.+)')
"""Matches the message of an engine that cannot talk to the registry: the registry, and the
innermost cause."""

_DENIED = re.compile(
    r"unauthorized|authentication required|no basic auth|authorization failed|forbidden|"
    r"access denied|denied:|: denied$|^denied$|incorrect username",
    re.IGNORECASE,
)
_UNKNOWN = re.compile(r"(manifest|name) unknown|not found|invalid reference", re.IGNORECASE)


def is_denial(message: str) -> bool:
    """Return whether the engine's message says that a registry wants a login, or another one."""
    return _DENIED.search(message) is not None


def registry_refusal(message: str) -> RegistryAnswer:
    """Return the meaning of the engine's message about a failed request to a registry."""
    message = " ".join(message.split())[:500]
    if is_rate_limit(message):
        return RegistryAnswer(AnswerKind.NO_ANSWER, message)
    cause = found[2] if (found := _REGISTRY.search(message)) else message
    if is_denial(message):
        return RegistryAnswer(AnswerKind.DENIED, cause)
    is_unknown = _UNKNOWN.search(message) is not None
    return RegistryAnswer(AnswerKind.UNKNOWN_IMAGE if is_unknown else AnswerKind.NO_ANSWER, cause)


def failure_of(message: str, otherwise: Reason) -> RuntimeFailure:
    """Return the engine's error with its reason, or with `otherwise` if the message is unknown."""
    for pattern, reason, sentence in _SENTENCES:
        if known := re.search(pattern, message, re.IGNORECASE):
            return RuntimeFailure(reason, sentence.format(*filter(None, known.groups())))
    for reason, pattern in _REASONS:
        if re.search(pattern, message, re.IGNORECASE):
            otherwise = reason
            break
    return RuntimeFailure(otherwise, _WRAPPING.sub("", message).removesuffix(": unknown"))


def about_source(failure: RuntimeFailure, node_name: str) -> RuntimeFailure:
    """Return a clearer failure if the source of a bind mount is missing, or else the same
    failure."""
    found = re.search(r"bind source path does not exist: (.+)", failure.message)
    return failure if found is None else no_source(found[1], node_name)


class NoSource(RuntimeFailure):
    """Raised if a path that should be mounted does not exist on the node."""

    path = ""


def no_source(path: str, node_name: str) -> NoSource:
    """Return the failure for a path that should be mounted and does not exist on the node."""
    failure = NoSource(
        Reason.MOUNT_FAILED,
        f"there is no {path} on node {node_name}: bring it there. Data belongs in a named "
        "volume; files come with the project (`./FILE:TARGET:ro`) or `configs:`",
    )
    failure.path = path
    return failure


def pull_failure(
    image: str, message: str, problem: str = "", *, is_here: bool = False
) -> RuntimeFailure:
    """Return why the image could not be pulled from its registry.

    `problem` is why the pull had no login, if there should have been one. With `is_here` the node
    has an older image of that name.
    """
    failure = failure_of(message, Reason.PULL_FAILED)
    why = failure.message
    if is_rate_limit(message):
        why = "the registry's limit of requests is used up"
    elif unreached := _REGISTRY.search(message):
        verb = "refuses access" if is_denial(message) else "does not answer"
        why = f"the registry {unreached[1]} {verb} ({unreached[2]})"
    place = "" if is_here else "is not on this node and "
    what = f"image {image} {place}cannot be pulled: {why}"
    what += f" ({problem})" if problem else ""
    if is_denial(message) or is_rate_limit(message):
        host = registry_of(image.partition(" ")[0])
        what += f"; to store or renew a login: `meshswarm registry login {host}`"
    return RuntimeFailure(failure.reason, what)
