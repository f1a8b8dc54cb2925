"""Make the certificates for HTTPS: of the cluster's authority, of managers, and of clients.

The authority's key is derived from the cluster's key for secrets. So every manager has the same
authority, a backup restores it, and nothing more has to be stored or protected.
"""

import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshswarm.errors import Invalid

SERVER_DAYS = 90

BEGINNING = datetime(2020, 1, 1, tzinfo=UTC)
"""When all certificates become valid, so that a clock that is behind refuses none."""

NEVER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""No end (RFC 5280, 4.1.2.5). The state says when a client's certificate expires."""

PEM = serialization.Encoding.PEM


class Authority:
    """The certificate authority with this seed of 32 bytes."""

    def __init__(self, seed: bytes) -> None:
        # 255 bits are always less than the order of the curve.
        self._key = ec.derive_private_key(1 + (int.from_bytes(seed) >> 1), ec.SECP256R1())
        public = self._key.public_key()
        key_id = x509.SubjectKeyIdentifier.from_public_key(public).digest
        self._name = _named(f"meshswarm authority {key_id.hex()[:12]}")
        own = self._begun(self._name, public, NEVER, is_authority=True)
        self.pem = self._signed(own)
        """The authority's certificate. Those of all managers have the same name and key."""

    def for_server(self, name: str, hosts: Iterable[str], now: datetime | None) -> bytes:
        """Return a new private key and its certificate for these names and addresses, in PEM.

        Without `now`, the certificate does not expire.
        """
        key, end = new_key(), now + timedelta(days=SERVER_DAYS) if now else NEVER
        names = x509.SubjectAlternativeName([_host(host) for host in dict.fromkeys(hosts)])
        certificate = (
            self._begun(_named(name), key.public_key(), end)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False)
            .add_extension(names, False)
        )
        return private_pem(key) + self._signed(certificate)

    def for_client(self, name: str, public_key: bytes) -> bytes:
        """Return a certificate in PEM that cannot serve as a server's. Raises `Invalid`."""
        try:
            key, subject = serialization.load_pem_public_key(public_key), _named(name)
        except (ValueError, UnsupportedAlgorithm) as error:
            raise Invalid("the name or the public key of the certificate is not valid") from error
        if not isinstance(key, ec.EllipticCurvePublicKey):
            raise Invalid("the key of a client certificate must be on an elliptic curve")
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
        return self._signed(self._begun(subject, key, NEVER).add_extension(usage, False))

    def _begun(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePublicKey,
        end: datetime,
        *,
        is_authority: bool = False,
    ) -> x509.CertificateBuilder:
        """Return a certificate with the extensions that strict verifiers demand (RFC 5280)."""
        usage = x509.KeyUsage(
            digital_signature=True,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=is_authority,
            crl_sign=False,
            encipher_only=False,
            decipher_only=False,
        )
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        return (
            x509.CertificateBuilder()
            .issuer_name(self._name)
            .subject_name(subject)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(BEGINNING)
            .not_valid_after(end)
            .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), True)
            .add_extension(usage, True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), False)
            .add_extension(issuer, False)
        )

    def _signed(self, certificate: x509.CertificateBuilder) -> bytes:
        return certificate.sign(self._key, hashes.SHA256()).public_bytes(PEM)


def new_key() -> ec.EllipticCurvePrivateKey:
    """Return a key on P-256, which all clients know, and whose handshakes are cheap."""
    return ec.generate_private_key(ec.SECP256R1())


def private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return the key, not encrypted."""
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def public_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return the public half of the key."""
    return key.public_key().public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo)


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
