"""Which parts of a login fit a URL, and which follow a source to another URL."""

import pytest

from meshswarm.errors import Invalid
from meshswarm.features.git.decide.addresses import changed_login, parsed
from meshswarm.model.git import Login, LoginChange

TOKEN, SSH = Login(user="u", token="t", ca=b"c"), Login(private_key=b"k", known_hosts="h")


@pytest.mark.parametrize(
    ("old", "before", "url", "kept"),
    [
        (TOKEN, "https://a/x", "https://A:443/y", TOKEN),
        (TOKEN, "https://a/x", "https://b/x", Login()),
        (TOKEN, "https://a/x", "https://a:444/x", Login()),
        (TOKEN, "https://a/x", "http://a:443/x", Login()),
        (SSH, "git@a:x", "ssh://git@a/y", SSH),
        (SSH, "git@a:x", "git@b:x", Login(private_key=b"k")),
        (SSH, "git@a:x", "https://a/x", Login()),
    ],
)
def test_only_the_deploy_key_follows_to_another_server(old, before, url, kept):
    assert changed_login(old, parsed(before), parsed(url), LoginChange()) == kept


@pytest.mark.parametrize(
    ("url", "change", "text"),
    [
        ("http://127.0.0.1.example.com/x", LoginChange(token="t"), "plain HTTP"),
        ("git@a:x", LoginChange(token="t"), "takes no token"),
        ("git://a/x", LoginChange(ca=b"c"), "only for HTTPS"),
        ("https://a/x", LoginChange(ca=b"c"), "PEM"),
        ("https://a/x", LoginChange(host_key="k"), "only for SSH"),
        ("https://a/x", LoginChange(user="u"), "needs a token"),
        ("http://[::1]/x", LoginChange(token="t\nt"), "one line"),
    ],
)
def test_a_login_must_fit_its_url(url, change, text):
    with pytest.raises(Invalid, match=text):
        changed_login(Login(), parsed(url), parsed(url), change)
