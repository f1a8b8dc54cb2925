"""An image that a standby cannot get disturbs neither its copies nor its promises."""

import asyncio
from types import SimpleNamespace

from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent import keeper


async def test_an_image_is_asked_for_again_while_the_engine_is_silent(monkeypatch):
    monkeypatch.setattr(keeper, "IMAGES_AGAIN_S", 0)
    image, asked = SimpleNamespace(image="db:1"), []

    async def fetch(needed):
        asked.append(needed)
        if len(asked) == 2:
            standby._fetch = None  # ends the loop
        raise Unavailable("the Docker engine does not answer")

    standby = SimpleNamespace(_fetch=fetch, _images=(image,), _new_images=asyncio.Event())
    await keeper.GroupKeeper._keep_images(standby)
    assert [image, image] == asked
