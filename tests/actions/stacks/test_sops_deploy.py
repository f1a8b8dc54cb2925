"""A project with SOPS files, deployed to a real manager."""

import pytest

from meshswarm.formats.sops_files import identity_of, recipient_of
from meshswarm.store.view_encoding import encode_view
from tests.support.live_files import contents_of
from tests.support.managers import OPS_PEER, managers, until
from tests.support.sops import encrypted, sops_on_path  # noqa: F401

SEED = bytes(32)
SHOP = """
name: shop
services:
  web: {command: sleep 9, secrets: [token], x-meshswarm: {runtime: process}}
  db: {command: sleep 9, secrets: [password], x-meshswarm: {runtime: process}}
secrets:
  token: {file: token}
  password: {environment: PASSWORD}
"""


def all_bytes(folder) -> bytes:
    return b"".join(contents_of(folder).values())


@pytest.mark.slow
@pytest.mark.usefixtures("sops_on_path")
async def test_values_stay_sealed_and_only_a_new_value_replaces_its_users(
    tmp_path, monkeypatch, capsys, caplog
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SOPS_AGE_KEY", identity_of(SEED))
    (tmp_path / "compose.yml").write_text(SHOP)
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        leader = await cluster.leads()
        driver, log = leader.manager_node.driver, []
        propose = driver.core.propose
        # The journal is encrypted, so its entries are taken on their way there.
        monkeypatch.setattr(driver.core, "propose", lambda new: log.extend(new) or propose(new))

        async def deployed(password: bytes):
            variables = encrypted(b"PASSWORD=" + password, recipient_of(SEED), "dotenv")
            (tmp_path / ".env").write_bytes(variables)
            (tmp_path / "token").write_bytes(encrypted(b"hunter-token", recipient_of(SEED)))
            for command in ("plan", "plan -o json", "compose config", "deploy --detach"):
                assert await cluster.command(*command.split()) == 0
            await until(lambda: len(driver.feed.view.tasks) >= 2)
            view = await leader.read()
            return view, {service.spec.name: service.revision for service in view.services.values()}

        first, _ = await deployed(b"hunter-1")
        again, revisions = await deployed(b"hunter-1")
        assert revisions == {"shop_db": 1, "shop_web": 1}
        assert (set(again.tasks), again.secrets) == (set(first.tasks), first.secrets)
        last, revisions = await deployed(b"hunter-2")
        assert revisions == {"shop_db": 2, "shop_web": 1}
    printed = "".join([*capsys.readouterr(), caplog.text]).encode()
    for seen in (printed, b"".join(log), encode_view(last)):
        assert b"shop_password" in seen
        assert b"hunter" not in seen
        assert b"ENC[" not in seen
    assert b"hunter" not in all_bytes(tmp_path)
