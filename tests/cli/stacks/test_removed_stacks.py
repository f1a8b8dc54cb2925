"""What `down` and the removal of a stack's last part leave of the stack."""

import pytest

from tests.support.released_shop import Shop


@pytest.fixture
def shop(tmp_path, capsys):
    made = Shop(tmp_path, capsys)
    made.released(1, 2)
    return made


def test_removing_the_last_service_or_job_leaves_secrets_and_revisions(shop):
    assert 0 == shop.run("job", "rm", "shop_report"), shop.err
    assert 0 == shop.run("service", "rm", "shop_web", "shop_worker", "shop_migrate"), shop.err
    assert "shop_key" in shop.client.view.secrets
    assert 0 == shop.run("rollback", "-p", "shop", "--to", "2"), shop.err
    assert "2" == shop.version_of("web")


def test_after_down_a_rollback_starts_the_last_good_revision(shop):
    assert 0 == shop.run("down", "-p", "shop", "--yes"), shop.err
    assert "shop" not in shop.client.view.stacks
    assert 0 == shop.run("stack", "history", "shop"), shop.err
    assert (2, False) == (shop.out.count("succeeded"), "present" in shop.out)
    assert 0 == shop.run("rollback", "-p", "shop", "--yes"), shop.err
    assert "2" == shop.version_of("web")


def test_a_failed_deploy_after_down_starts_no_old_version_unasked(shop):
    assert 0 == shop.run("down", "-p", "shop", "--yes"), shop.err
    assert 1 == shop.deploy(3, web="crash")
    assert "from stack revision 3 to 2: meshswarm rollback -p shop" in shop.err


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("line", ["stack rm shop", "down -v -p shop --yes"])
def test_the_history_and_its_secrets_go_on_request(shop, line, is_down):
    assert not is_down or 0 == shop.run("down", "-p", "shop", "--yes")
    assert 0 == shop.run(*line.split()), shop.err
    shop.rest()
    assert ([], 0) == (shop.outcomes, len(shop.client.view.kept_files))
