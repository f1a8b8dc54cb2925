"""List the additions of release 0.7, topic by topic."""

from meshswarm.model.access import Access
from meshswarm.model.network import Wire
from meshswarm.model.task import TaskStatus
from meshswarm.store.news.news import News

NEWS = News()

# Each route is ready by its own port.
NEWS |= News(attributes={TaskStatus: frozenset({"closed_ports"})})

# Nodes refuse plain traffic between public addresses.
NEWS |= News(attributes={Wire: frozenset({"lacks_wireguard"})})

# The powers over hosts that an admin grants a key or a git source.
NEWS |= News(attributes={Access: frozenset({"powers"})})
