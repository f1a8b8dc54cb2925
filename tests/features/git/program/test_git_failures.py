"""The words of other servers than the one that the tests run."""

from meshswarm.features.git.program.bounded import failure
from meshswarm.formats.text_codes import KEY_REFUSED


def test_gitea_refuses_a_key_between_empty_lines():
    said = "error:\nerror: Public (Deploy) Key: 1:k is not authorized to read a/b.\nerror:\n"
    assert failure(said, "URL").message == f"URL {KEY_REFUSED}"
    assert failure("error:\nerror: It is busy\n", "URL").message == "cannot read URL: It is busy"


def test_a_refused_token_may_lack_the_name_of_a_user():
    said = "fatal: could not read Username for 'https://h': terminal prompts disabled\n"
    assert "--user" in failure(said, "URL", ["t0ken"]).hint


def test_the_reason_of_a_403_is_quoted_without_the_token():
    said = "remote: t0ken needs SAML SSO\nfatal: The requested URL returned error: 403\n"
    assert failure(said, "URL", ["t0ken"]).details == ("remote: ... needs SAML SSO",)
