"""Order one certificate by ACME (RFC 8555). This program reads an `Order` and writes a `Result`."""

import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any

from acme import challenges, client, crypto_util, errors, messages
from attrs import evolve
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.b64 import b64encode
from josepy.jwa import ES256
from josepy.jwk import JWK, JWKEC

from meshswarm import __version__
from meshswarm.entry.rules import is_wildcard
from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.leader.dns_program import set_challenge
from meshswarm.features.entry.leader.keeper import Order, Result
from meshswarm.formats import codec
from meshswarm.model.entry import DnsSettings

REQUEST_S = 20
VALIDATE_S = 90
DNS_COMMAND_S = 300
NONCE_TRIES = 10
MAX_CHAIN_BYTES = 32 << 10

_RETRY_AFTER = re.compile(r"retry after (\d{4}-\d\d-\d\d \d\d:\d\d:\d\d) UTC")
"""How Let's Encrypt words the end of a rate limit."""


class _LimitError(errors.Error):
    """Raised if the authority says in a header when to come back. The library drops that header."""

    def __init__(self, response: Any) -> None:
        detail = f"status {response.status_code}"
        with suppress(ValueError, LookupError, TypeError):  # a proxy's page has no such detail
            detail = response.json()["detail"]
        super().__init__(f"the authority refuses: {detail}")
        after, self.until_ms = response.headers["Retry-After"], 0
        with suppress(ValueError):  # then the usual pause applies
            is_seconds = after.isdigit()
            start = datetime.now(UTC) if is_seconds else parsedate_to_datetime(after)
            self.until_ms = _ms(start) + (1_000 * int(after[:9]) if is_seconds else 0)


class _Network(client.ClientNetwork):
    """Repeats a request whose nonce was refused more often than the library's one time."""

    def _send_request(self, *args: Any, **kwargs: Any) -> Any:
        response = super()._send_request(*args, **kwargs)
        if response.status_code in (429, 503) and "Retry-After" in response.headers:
            raise _LimitError(response)
        return response

    def post(self, *args: Any, **kwargs: Any) -> Any:
        for _ in range(NONCE_TRIES):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        raise errors.Error("the authority refuses its own nonces")


def result_of(order: Order) -> Result:
    """Carry out the order, and put the usual failures into words."""
    if not (order.name or order.chains):
        key = _new_key()
        return Result(key=key, thumbprint=b64encode(_jwk(key).thumbprint()).decode())
    result = Result()
    try:
        with ExitStack() as cleanup:
            result = _attempt(order, cleanup)
    except errors.Error as error:  # a record that stays behind does not spoil the certificate
        return evolve(result, error=result.error or str(error))
    return result


def _attempt(order: Order, cleanup: ExitStack) -> Result:
    try:
        return _advice(order, cleanup) if order.chains else _obtain(order, cleanup)
    except _LimitError as error:
        return Result(error=str(error), retry_at_ms=error.until_ms)
    except errors.ValidationError as error:
        tried = (
            challenge for failed in error.failed_authzrs for challenge in failed.body.challenges
        )
        said = "; ".join(
            str(challenge.error.detail).rstrip(".") for challenge in tried if challenge.error
        )
        return Result(error=f"{said}. {_question(order)}")
    except errors.IssuanceError as error:
        return _refusal(error.error)
    except messages.Error as error:
        return _refusal(error)
    except errors.TimeoutError:
        return Result(error=f"the authority has not decided within {VALIDATE_S} s")
    except (OSError, ValueError, errors.ClientError) as error:
        cause: BaseException = error
        while cause.__context__ is not None:
            cause = cause.__context__
        return Result(error=f"no usable answer from {order.settings.authority}: {cause}")
    except errors.Error as error:
        return Result(error=str(error))


def _refusal(error: messages.Error) -> Result:
    found = _RETRY_AFTER.search(error.detail or "")
    until_ms = _ms(datetime.fromisoformat(found[1]).replace(tzinfo=UTC)) if found else 0
    return Result(error=f"the authority refuses: {error.detail or error}", retry_at_ms=until_ms)


def _advice(order: Order, cleanup: ExitStack) -> Result:
    """Ask which certificates to renew now, such as revoked ones (RFC 9773)."""
    acme, names, failure = _client(order, _jwk(order.account_key), cleanup), [], ""
    for name, chain in order.chains.items():
        try:
            at, _ = acme.renewal_time(chain.encode())
        except errors.ARIError as error:
            failure = f"no advice on {name}: {error.__cause__ or error}"
            if isinstance(error.__cause__, _LimitError | OSError):
                break
        else:
            names += [name] if at is not None and at <= datetime.now(UTC) else []
    return Result(to_renew=tuple(names), error=failure)


def _obtain(order: Order, cleanup: ExitStack) -> Result:
    account, key = _jwk(order.account_key), _new_key()
    acme = _client(order, account, cleanup)
    placed = acme.new_order(crypto_util.make_csr(key, [order.name]))
    kind = challenges.DNS01 if order.uses_dns or is_wildcard(order.name) else challenges.HTTP01
    for body in (authorization.body for authorization in placed.authorizations):
        if body.status == messages.STATUS_VALID:
            continue
        offer = next(
            (challenge for challenge in body.challenges if isinstance(challenge.chall, kind)), None
        )
        if offer is None:
            raise errors.Error(f"the authority offers no {kind.typ} challenge")
        response, value = offer.response_and_validation(account)
        if kind is challenges.DNS01:
            record = offer.validation_domain_name(body.identifier.value)
            if dns := order.settings.provider_for(order.name):
                cleanup.callback(_provider, dns, order.dns_token, record, value, is_present=False)
                _provider(dns, order.dns_token, record, value, is_present=True)
                time.sleep(dns.challenge_wait_s)
            else:
                cleanup.callback(_dns_command, order.settings.dns_command, "cleanup", record, value)
                _dns_command(order.settings.dns_command, "present", record, value)
        acme.answer_challenge(offer, response)
    deadline = datetime.now() + timedelta(seconds=VALIDATE_S)  # noqa: DTZ005 -- as acme compares it
    chain = acme.poll_and_finalize(placed, deadline).fullchain_pem
    if len(chain) > MAX_CHAIN_BYTES:
        raise errors.Error(f"the authority's chain has more than {MAX_CHAIN_BYTES} bytes")
    leaf = x509.load_pem_x509_certificate(chain.encode())
    return Result(
        key=key,
        chain=chain,
        not_before_ms=_ms(leaf.not_valid_before_utc),
        not_after_ms=_ms(leaf.not_valid_after_utc),
    )


def _client(order: Order, account: JWK, cleanup: ExitStack) -> client.ClientV2:
    """Return a client with the account for this key. The authority creates it the first time."""
    settings = order.settings
    trusted: Any = True
    if settings.authority_ca:
        roots = cleanup.enter_context(tempfile.NamedTemporaryFile(buffering=0))  # noqa: SIM115
        roots.write(settings.authority_ca.encode())
        trusted = roots.name
    agent = f"meshswarm/{__version__}"
    net = _Network(account, alg=ES256, verify_ssl=trusted, user_agent=agent, timeout=REQUEST_S)
    acme = client.ClientV2(client.ClientV2.get_directory(settings.authority, net), net)
    if order.chains:  # advice needs no account
        return acme
    wanted = messages.NewRegistration.from_data(
        email=settings.email or None, terms_of_service_agreed=True
    )
    try:
        acme.new_account(wanted)
    except errors.ConflictError as known:
        net.account = messages.RegistrationResource(uri=known.location, body=wanted)
    return acme


def _question(order: Order) -> str:
    """Ask for the most likely reason of a failed challenge."""
    if not (order.uses_dns or is_wildcard(order.name)):
        return "Does the name lead to this cluster?"
    if order.settings.provider_for(order.name):
        return "Is `entry dns --challenge-wait` long enough?"
    return "Does the DNS command wait until its record is public?"


def _provider(dns: DnsSettings, token: bytes, name: str, value: str, *, is_present: bool) -> None:
    try:
        set_challenge(dns, token, name, value, is_present=is_present)
    except MeshswarmError as error:
        raise errors.Error(f"the DNS provider fails: {error.message}") from None


def _dns_command(*command: str) -> None:
    what = f"the DNS command `{' '.join(command[:3])}`"
    try:
        done = subprocess.run(command, capture_output=True, timeout=DNS_COMMAND_S, check=False)
    except subprocess.TimeoutExpired:
        raise errors.Error(f"{what} took longer than {DNS_COMMAND_S} s") from None
    except OSError as error:
        raise errors.Error(f"{what}: {error.strerror}; install it on every manager") from None
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise errors.Error(f"{what} failed with exit code {done.returncode}: {last:.200}")


def _new_key() -> bytes:
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _jwk(key: bytes) -> JWK:
    return JWKEC(key=serialization.load_pem_private_key(key, None))


def _ms(at: datetime) -> int:
    return round(at.timestamp() * 1_000)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # to clean up
    sys.stdout.buffer.write(codec.encode(result_of(codec.decode(sys.stdin.buffer.read(), Order))))
