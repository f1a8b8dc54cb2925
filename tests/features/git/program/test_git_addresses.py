"""The URLs and names of branches that may reach the program git."""

import pytest
from attrs import astuple

from meshswarm.errors import Invalid
from meshswarm.features.git.decide.addresses import check_branch, parsed


@pytest.mark.parametrize(
    ("url", "parts"),
    [
        ("https://Example.com/a%20b/shop.git/", ("https", "example.com", 443, "shop")),
        ("https://host/org/_git/My%20Shop", ("https", "host", 443, "My Shop")),
        ("http://[::1]:3000/shop", ("http", "::1", 3000, "shop")),
        ("git://host/~ada/shop/.git", ("git", "host", 9418, "shop")),
        ("ssh://git@host:2222/a/shop.git", ("ssh", "host", 2222, "shop")),
        ("git@host:a/shop.git", ("ssh", "host", 22, "shop")),
        ("host:/srv/shop", ("ssh", "host", 22, "shop")),
    ],
)
def test_a_url_has_its_parts(url, parts):
    assert astuple(parsed(url)) == parts


@pytest.mark.parametrize(
    "url",
    [
        *("", "/srv/a", "./a:b", "file:///a", "file:a", "ext::sh", "ftp://h/a", "https:/h/a"),
        *("-oX:a", "ssh://-oX/a", "git@-h:a", "h:-a", "ssh://a,b/c", "h:" + "a" * 1000),
        *("https://h/a\n", "git://h/a%0a", "https://h/", "http://h:65536/a", "http://h/a?t=secret"),
        *("ssh://h/a@%5bother%5d/b", "git://h/a%40%5Bother%5D/b"),
    ],
)
def test_other_addresses_are_refused(url):
    with pytest.raises(Invalid) as raised:
        parsed(url)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    "url", ["https://secret@h/a", "http://u:secret@h/a", "ssh://u:secret@h/a", "u:secret@h:a"]
)
def test_a_login_in_the_url_is_refused_and_not_quoted(url):
    with pytest.raises(Invalid, match="--token-file") as raised:
        parsed(url)
    assert "secret" not in str(raised.value)


def test_a_branch_has_a_name_that_git_allows():
    for name in ("main", "release/1.2", "größe#1"):
        check_branch(name)
    for name in ("", "-a", "a b", "a:b", "a*", "a..b", "a.lock", "a/", "HEAD", "a\n", "a" * 201):
        with pytest.raises(Invalid, match="not a valid name"):
            check_branch(name)
