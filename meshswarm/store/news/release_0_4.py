"""List the additions of release 0.4, topic by topic."""

from meshswarm.store.news.news import News
from meshswarm.store.topics.volumes import BindPaths

NEWS = News()
NEWS |= News(classes=frozenset({BindPaths}))
