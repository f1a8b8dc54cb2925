"""List the additions of release 0.3, topic by topic."""

from meshswarm.model.image import Blob, Image, ImageName, Manifest
from meshswarm.model.node import NodeDescription
from meshswarm.model.service import TaskSpec
from meshswarm.store.image_commands import NameImage, PutImage, RemoveImage
from meshswarm.store.news.news import News
from meshswarm.store.view import Table

NEWS = News(attributes={TaskSpec: frozenset({"image_digest"})})
NEWS |= News(attributes={NodeDescription: frozenset({"low_disk", "images"})})

NEWS |= News(
    classes=frozenset({Blob, Manifest, ImageName, Image, PutImage, NameImage, RemoveImage}),
    tables=frozenset({Table.IMAGES}),
)
