"""Find out who sends a request. Each handler that is not public begins with `caller_of`."""

from starlette.requests import HTTPConnection

from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.errors import Denied
from meshswarm.mesh.peers import Peer
from meshswarm.model.access import AccessRole, Need, check_role

LOOKING = Need(AccessRole.VIEW)


class NotLoggedIn(Denied):
    """The request does not show who sends it."""


def caller_of(request: HTTPConnection, need: Need = LOOKING) -> Peer:
    """Return the client that sends the request.

    :raises NotLoggedIn: if the request does not show that.
    :raises Denied: if the client lacks the needed role.
    """
    if not request.state.is_local:
        raise NotLoggedIn("this address needs a login", hint="use the manager's Unix socket")
    check_role(LOCAL_ADMIN.name, LOCAL_ADMIN.access, need)
    return LOCAL_ADMIN
