"""List the additions of release 0.6, topic by topic."""

from meshswarm.store.news.news import News

NEWS = News()
