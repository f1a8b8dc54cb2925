"""Check a certificate and a key that a user provides. Importing this module is slow."""

from collections.abc import Set
from contextlib import suppress
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization as forms
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from meshswarm.entry.rules import host_name, wildcard_over
from meshswarm.errors import Invalid
from meshswarm.formats.wording import listed, plain_line

MAX_BYTES = 64 << 10
RSA_BITS, CURVES = 2048, ("secp256r1", "secp384r1", "secp521r1")


class OwnCertificate(NamedTuple):
    """A chain and its key as PEM, with the times between which they are valid."""

    chain: str
    key: bytes
    not_before_ms: int
    not_after_ms: int
    names: tuple[str, ...]


def checked_certificate(chain: bytes, key: bytes, host: str, foreign: Set[str]) -> OwnCertificate:
    """Return the certificate, if it serves this host and none of the `foreign` ones.

    :raises Invalid: with the reason, which quotes nothing of the key.
    """
    try:
        links = x509.load_pem_x509_certificates(chain[:MAX_BYTES])
        public, leaf = links[0].public_key(), links[0]
        subjects = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        issuers = [link for link in links[1:] if link.subject == leaf.issuer]
    except x509.ExtensionNotFound:
        raise Invalid("it has no `subjectAltName`, without which clients refuse it") from None
    except (
        ValueError,
        UnsupportedAlgorithm,
        x509.DuplicateExtension,
        x509.InvalidVersion,
        x509.UnsupportedGeneralNameType,
    ):
        raise Invalid(
            "it must be a PEM file that begins with the certificate of the host"
        ) from None
    try:
        private = forms.load_pem_private_key(key[:MAX_BYTES], None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise Invalid("its key must be a PEM file without a password") from None
    if private.public_key() != public:
        raise Invalid("its key belongs to another certificate")
    if not _is_served(public):
        raise Invalid(f"its key must be P-256, P-384, P-521, Ed25519, or RSA from {RSA_BITS} bits")
    names = {value.lower() for value in subjects.get_values_for_type(x509.DNSName)}
    if not names & {host, wildcard_over(host)}:
        raise Invalid(
            f"it is only valid for {plain_line(listed(sorted(names), most=5)) or 'addresses'}"
        )
    # Traefik chooses among all certificates by these names, whichever router has brought them.
    for common in leaf.subject.get_attributes_for_oid(x509.OID_COMMON_NAME):
        with suppress(Invalid):  # a title, such as "CloudFlare Origin Certificate"
            names.add(host_name(str(common.value)))
    if taken := sorted(names & foreign):
        cure = "routes that share a certificate must name the same `external` secrets"
        raise Invalid(
            f"it also names {taken[0]}, whose route gets its certificate elsewhere; {cure}"
        )
    # Clients need the certificate's own issuer. For later links they often know another path.
    issuer_ends = max((issuer.not_valid_after_utc for issuer in issuers), default=None)
    return OwnCertificate(
        "".join(link.public_bytes(forms.Encoding.PEM).decode() for link in links),
        private.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.PKCS8, forms.NoEncryption()),
        round(1_000 * leaf.not_valid_before_utc.timestamp()),
        round(1_000 * min(filter(None, (leaf.not_valid_after_utc, issuer_ends))).timestamp()),
        tuple(sorted(names)),
    )


def _is_served(key: object) -> bool:
    """Return whether Traefik and its clients can make a handshake with this kind of key."""
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name in CURVES
    if isinstance(key, rsa.RSAPublicKey):
        return key.key_size >= RSA_BITS
    return isinstance(key, ed25519.Ed25519PublicKey)
