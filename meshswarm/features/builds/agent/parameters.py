"""Choose the engine's builder for a recipe, and word the request. Pure functions."""

import json
import re

from docker.utils import version_lt

from meshswarm.model.build import OWN_NETWORKS, Recipe

LIMITS_SINCE = "1.42"
"""The first version of the API in which BuildKit applies `shm_size` and `ulimits` (engine 23)."""

_UNSUPPORTED = re.compile(
    r"no active session|no http response from session|build-context-\w+|buildkit not supported|"
    "subdir not supported yet"
)
_NEEDS_LOGIN = re.compile(r"401 Unauthorized|pull access denied|failed to authorize|no basic auth")


def why_classic(recipe: Recipe, api_version: str) -> str:
    """Return why BuildKit would not do what the recipe says; empty if it would."""
    if recipe.network not in (*OWN_NETWORKS, "host"):
        return f"BuildKit cannot join the network {recipe.network}"
    if (recipe.shm_size or recipe.ulimits) and version_lt(api_version, LIMITS_SINCE):
        return "BuildKit applies `shm_size` and `ulimits` only since Docker 23"
    return ""


def classic_may_help(recipe: Recipe, error: str) -> bool:
    """Return whether BuildKit failed for a reason that the classic builder does not have.

    BuildKit asks for logins through a session, which only buildx offers. In Docker 20.10 it also
    cannot build a folder of a Git repository.
    """
    if "exit code" in error or "secret" in error or "ssh" in error.lower():
        return False
    return bool(_UNSUPPORTED.search(error) or (recipe.remote and _NEEDS_LOGIN.search(error)))


def parameters_of(recipe: Recipe, *, is_classic: bool) -> dict[str, object]:
    """Return the query of `POST /build`."""
    limits = [{"Name": k, "Soft": soft, "Hard": hard} for k, (soft, hard) in recipe.ulimits.items()]
    found = {
        "version": "1" if is_classic else "2",
        "t": list(recipe.names),
        "remote": recipe.remote,
        "dockerfile": recipe.dockerfile,
        "target": recipe.target,
        "platform": recipe.platform,
        "buildargs": json.dumps(dict(recipe.args)),
        "labels": json.dumps(dict(recipe.labels)),
        "cachefrom": recipe.cache_from and json.dumps(recipe.cache_from),
        "nocache": recipe.no_cache,
        # The bases of other builds are pulled beforehand.
        "pull": recipe.pull and bool(recipe.remote),
        "networkmode": recipe.network,
        "extrahosts": list(recipe.extra_hosts),
        "shmsize": recipe.shm_size,
        "ulimits": limits and json.dumps(limits),
        "forcerm": True,
    }
    return {key: value for key, value in found.items() if value}
