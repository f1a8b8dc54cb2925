"""Make the two pages that strangers can see. They show nothing of the cluster."""

from starlette.responses import Response

from meshswarm.api.login import HOME, plain_page

_FORM = """<p id="what">{what}</p>
<p><button id="{button_id}" type="button" disabled>{button}</button></p>
<p id="trouble" role="alert"></p>
<noscript><p>Passkeys need JavaScript.</p></noscript>
<p>{other}</p>
<script type="module" src="/ui/static/passkeys.js"></script>"""


def login_page() -> Response:
    """Return the page that takes the place of any other one until the browser has logged in."""
    body = _FORM.format(
        what="Your browser asks for your fingerprint, face or PIN.",
        button_id="log-in",
        button="Log in with a passkey",
        other="If you have no passkey yet, ask an admin of the cluster for an invitation.",
    )
    return _with_script(plain_page("Log in", body, 401))


def invitation_page() -> Response:
    """Return the page of all invitations. Its script reads the secret from the address."""
    body = _FORM.format(
        what="Create a passkey, and log in with your fingerprint, face or PIN from then on.",
        button_id="register",
        button="Create a passkey",
        other=f'If you have a passkey already, <a href="{HOME}">log in</a>.',
    )
    return _with_script(plain_page("You are invited", body, 200))


def _with_script(page: Response) -> Response:
    page.headers["content-security-policy"] += "; script-src 'self'; connect-src 'self'"
    page.headers["referrer-policy"] = "same-origin"  # or some browsers post with `Origin: null`
    return page
