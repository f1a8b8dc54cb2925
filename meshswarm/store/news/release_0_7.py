"""List the additions of release 0.7, topic by topic."""

from meshswarm.store.news.news import News

NEWS = News()
