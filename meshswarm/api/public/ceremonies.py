"""Make WebAuthn's options, and check the answers of browsers, with Yubico's library `fido2`."""

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from fido2.server import Fido2Server, reject_cross_origin
from fido2.utils import websafe_encode
from fido2.webauthn import (
    AttestedCredentialData,
    AuthenticationResponse,
    PublicKeyCredentialRpEntity,
    PublicKeyCredentialUserEntity,
    ResidentKeyRequirement,
    UserVerificationRequirement,
)

from meshswarm.errors import Denied
from meshswarm.mesh.peers import Peer
from meshswarm.model.credential import CHALLENGE_MS, Passkey

# The cluster's log has each login, with the name of its client.
logging.getLogger("fido2").setLevel(logging.WARNING)

Json = Mapping[str, Any]

ALGORITHMS = (-7, -8, -257)
"""ES256, EdDSA and RS256, by their numbers in COSE."""

VERIFIED = UserVerificationRequirement.REQUIRED
"""A passkey is the only proof, so its device must ask for a fingerprint, a face or a PIN."""


class Ceremonies:
    """The relying party at one host name. Each check raises `Denied` for a wrong answer."""

    def __init__(self, host: str, origins: Collection[str]) -> None:
        self._host = host
        self._server = Fido2Server(
            PublicKeyCredentialRpEntity(name="meshswarm", id=host),
            verify_origin=lambda origin: origin in origins,
            verify_top_origin=reject_cross_origin,
            timeout=CHALLENGE_MS,
            allowed_algorithms=ALGORITHMS,
        )

    def registration_options(self, client: Peer, own: Iterable[Passkey], challenge: bytes) -> Json:
        """Return the options with which a browser makes a passkey that is not among `own`."""
        options, _ = self._server.register_begin(
            PublicKeyCredentialUserEntity(
                id=client.id.encode(), name=client.name, display_name=client.name
            ),
            credentials=[AttestedCredentialData(passkey.data) for passkey in own],
            resident_key_requirement=ResidentKeyRequirement.REQUIRED,
            user_verification=VERIFIED,
            challenge=challenge,
        )
        return dict(options.public_key)

    def registered(self, answer: Json, challenge: bytes) -> tuple[bytes, Passkey]:
        """Return the id of the passkey that the browser has made, and the passkey."""
        with _refusing():
            made = self._server.register_complete(_state(challenge), answer)
        data = made.credential_data
        assert data is not None, "the library refuses an answer without it"
        passkey = Passkey(host=self._host, data=bytes(data), sign_count=made.counter)
        return data.credential_id, passkey

    def login_options(self, challenge: bytes) -> Json:
        """Return the options with which a browser offers its passkeys. They name no client."""
        options, _ = self._server.authenticate_begin(
            user_verification=VERIFIED, challenge=challenge
        )
        return dict(options.public_key)

    def passkey_id(self, answer: Json) -> bytes:
        """Return the id of the passkey that the answer of a login names."""
        with _refusing():
            return AuthenticationResponse.from_dict(answer).raw_id

    def verified(self, answer: Json, passkey: Passkey, challenge: bytes) -> int:
        """Check that the passkey has signed the challenge, and return its count of signatures."""
        with _refusing():
            parsed = AuthenticationResponse.from_dict(answer)
            known = [AttestedCredentialData(passkey.data)]
            self._server.authenticate_complete(_state(challenge), known, parsed)
        return parsed.response.authenticator_data.counter


def _state(challenge: bytes) -> Json:
    return {"challenge": websafe_encode(challenge), "user_verification": VERIFIED}


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # the library's parsers raise errors of many kinds
        raise Denied(f"the passkey's answer is not valid: {error!s:.200}") from error
