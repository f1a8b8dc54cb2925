"""Name the digest of an image, which Docker's clients then write into a service's spec."""

from starlette.requests import Request
from starlette.responses import Response

from meshswarm.api.access import caller_of
from meshswarm.api.docker.endpoint import endpoint, state_for
from meshswarm.api.docker.engine import USING_THE_ENGINE, engine_of
from meshswarm.api.docker.passing_on import passed_on
from meshswarm.api.docker.replies import reply
from meshswarm.api.exchange import backend_of
from meshswarm.client import Client
from meshswarm.cluster.clients.needs import NEEDS
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.mesh.peers import Lane
from meshswarm.model.image import DIGEST, MANIFEST_TYPE, familiar
from meshswarm.model.registry import ASK_S, RESOLVE, AnswerKind, RegistryAnswer, is_tag, registry_of
from meshswarm.store.lookups.images import engine_nodes, image_named
from meshswarm.store.view import View

_ERRORS = {AnswerKind.DENIED: Denied, AnswerKind.UNKNOWN_IMAGE: NotFound}


async def inspect_distribution(request: Request) -> Response:
    """Answer from the cluster's images, or else from the registry.

    The local engine asks the registry for admins, since it also learns the platforms. With a login
    of the cluster, and for other callers, a node asks.
    """
    caller, name = caller_of(request, NEEDS[RESOLVE]), request.path_params["name"]
    view, (tag, _, digest) = await state_for(request), name.partition("@")
    if len(name) > 1_000 or not is_tag(tag) or (digest and not DIGEST.fullmatch(digest)):
        raise Invalid(f"invalid reference format: {name[:200]!r}")
    if (image := image_named(view, name, None)) is not None:
        manifest = image.manifest
        system, architecture, *_ = manifest.platform.split("/")
        found = {"mediaType": MANIFEST_TYPE, "digest": image.digest, "size": len(manifest.text)}
        platform = {"architecture": architecture, "os": system}
        return reply({"Descriptor": found, "Platforms": [platform]})
    names = (name for image in view.images.values() for name in image.names)
    if any(image.is_current and image.name == familiar(name) for image in names):
        raise Conflict(f"{name} was pushed for single stacks; each service gets that of its stack")
    may_ask = caller.access.role.includes(USING_THE_ENGINE.role)
    has_login = registry_of(name) in view.registry_logins
    if may_ask and not has_login and await engine_of(request).version():
        return await passed_on(request)
    digest = digest or await _resolved(backend_of(request).client_of(caller), view, name)
    return reply({"Descriptor": {"digest": digest}, "Platforms": []})


async def _resolved(client: Client, view: View, tag: str) -> str:
    nodes = engine_nodes(view)
    if not nodes:
        raise MeshswarmError(f"no node has an engine that could ask the registry for {tag}")
    body = {"node": nodes[0].id, "image": familiar(tag)}
    answered = await client.links[0].call(Lane.BULK, RESOLVE, body, timeout_s=2 * ASK_S)
    answer: RegistryAnswer = codec.structure(answered.body, RegistryAnswer, lenient=True)
    if answer.verdict is not AnswerKind.ACCEPTED:
        raise _ERRORS.get(answer.verdict, MeshswarmError)(f"image {tag}: {answer.message}")
    return answer.digest


ROUTES = (endpoint("GET", "/distribution/{name:path}/json", inspect_distribution),)
