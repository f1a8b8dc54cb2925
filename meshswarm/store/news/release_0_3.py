"""List the additions of release 0.3, topic by topic."""

from meshswarm.model.node import NodeDescription
from meshswarm.model.service import TaskSpec
from meshswarm.store.news.news import News

NEWS = News(attributes={TaskSpec: frozenset({"image_digest"})})
NEWS |= News(attributes={NodeDescription: frozenset({"low_disk", "images"})})
