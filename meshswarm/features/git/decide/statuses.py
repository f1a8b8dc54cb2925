"""Make the requests that show a preview's address as the status of its commit."""

import json
from collections.abc import Iterator
from urllib.parse import quote, urlsplit

from attrs import evolve, frozen

from meshswarm.features.git.decide.addresses import parsed
from meshswarm.model.alert import Webhook
from meshswarm.model.git import GitSource, SyncOutcome
from meshswarm.store.view import View

CONTEXT = "meshswarm/preview"

_TEXTS = {
    "pending": "The preview is being deployed",
    "success": "The preview runs",
    "failure": "The deploy has failed; see `meshswarm git ls`",
}
"""A status may be public, so it quotes no reason."""


@frozen(kw_only=True)
class CommitStatus:
    """The state of the preview for one commit, in the words of GitHub's API."""

    commit: str
    state: str
    host: str


def statuses_of(view: View, parent: str) -> set[CommitStatus]:
    """Return the status of the newest commit of each branch that has a preview."""
    own = (x for x in view.git_sources.values() if x.spec.branch_of == parent and x.commit.id)
    return {_status_of(view, source) for source in own}


def _status_of(view: View, source: GitSource) -> CommitStatus:
    folder = source.spec.folders[0]
    outcome = view.git_stacks[folder.stack].outcome
    is_good = outcome in (SyncOutcome.SUCCEEDED, SyncOutcome.SUPERSEDED)
    state = "pending" if outcome.is_open else "success" if is_good else "failure"
    return CommitStatus(commit=source.commit.id, state=state, host=folder.preview_host)


def requests_for(url: str, token: str, status: CommitStatus) -> Iterator[tuple[Webhook, bytes]]:
    """Yield the request for each API that the server may have: Gitea's, GitLab's and GitHub's."""
    address, parts = parsed(url), urlsplit(url)
    if not token or address.scheme not in ("http", "https"):
        return
    repository = parts.path.strip("/").removesuffix(".git")
    server = Webhook(
        is_secure=address.scheme == "https",
        host=address.host,
        port=address.port,
        authority=parts.netloc,
        path=f"/repos/{quote(repository)}/statuses/{status.commit}",
        authorization=f"Bearer {token}",
    )

    def body(state: str) -> bytes:
        facts = {"target_url": f"https://{status.host}", "description": _TEXTS[status.state]}
        return json.dumps({"state": state, "context": CONTEXT, **facts}).encode()

    if address.host == "github.com":
        yield evolve(server, host="api.github.com", authority="api.github.com"), body(status.state)
        return
    of_gitlab = f"/api/v4/projects/{quote(repository, safe='')}/statuses/{status.commit}"
    yield evolve(server, path=f"/api/v1{server.path}"), body(status.state)
    yield evolve(server, path=of_gitlab), body(status.state.replace("failure", "failed"))
    yield evolve(server, path=f"/api/v3{server.path}"), body(status.state)
