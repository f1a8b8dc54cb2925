"""Stand in for the internet when a test follows the guide on the rig's servers."""

import ssl
from collections.abc import Sequence

from tests.support.http_entry import Authority
from tools.rig.rig import SUBNET
from tools.rig.servers.site import Site

ZONE = "guided.test"
"""It takes the place of `example.org`, and has the same length."""


def domain_of(app: str) -> str:
    return f"{app}.{ZONE}"


def own_words(pebble: Authority) -> dict[str, str]:
    """Return the replacements for the guide's domains, addresses and authority."""
    return {
        "example.org": ZONE,
        "192.0.2.": f"{SUBNET}.",
        "entry enable\n": f"entry enable {' '.join(pebble.options)}\n",
    }


def resolve(site: Site, pebble: Authority, domains: Sequence[str], names: Sequence[str]) -> None:
    """Let curl try the named servers for the domains in this order, and trust the authority."""
    (root,) = pebble.trust.get_ca_certs(binary_form=True)
    (roots := site.home / "root.pem").write_text(ssl.DER_cert_to_PEM_cert(root))
    addresses = ",".join(site[name].address for name in names)
    settings = "".join(f'resolve "{domain}:443:{addresses}"\n' for domain in domains)
    (site.home / ".curlrc").write_text(f"{settings}cacert {roots}\nno-progress-meter\n")
