"""A volume group of mirror cores in memory, whose frames move only when a test says so."""

import random
from collections import Counter

from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.frames import HEADER
from meshswarm.features.standby.mirror.interface import MIB, MirrorLimits, Roles
from tools.sim.mirror.disk import SimStore

PAGE, LIMITS = 4096, MirrorLimits()
BLOCK = LIMITS.block_bytes


def page(letter):
    return letter.encode() * PAGE


class Store(SimStore):
    def __init__(self, events):
        super().__init__(random.Random(1), PAGE)
        self.events, self.read_bytes = events, 0

    def read(self, name, offset, length):
        self.read_bytes += length
        return super().read(name, offset, length)

    def sync(self, name):
        self.events.append("sync")
        super().sync(name)

    def save(self, record):
        self.events.append("save")
        super().save(record)


class End:
    def __init__(self, group, node):
        self.group, self.node, self.other = group, node, None
        self.inbox, self.is_closed, self.payload = b"", False, None

    def queue(self, head, payload):
        self.payload = payload
        self.group.sent[HEADER.unpack_from(head)[1]] += len(payload) or 1
        self.other.inbox += head + bytes(payload)

    def send(self, frame):
        self.group.events.append(HEADER.unpack_from(frame)[1])
        self.queue(frame, b"")

    def close(self):
        self.is_closed = True


class Group:
    """A volume group whose primary is `a`. Bytes move only in `deliver`, and not to `silent`."""

    def __init__(self, standbys="b", size=8 * MIB):
        self.events, self.sent, self.answers, self.ends, self.silent = [], Counter(), {}, [], ""
        self.stores = {node: Store(self.events) for node in "a" + standbys}
        self.mirrors = {node: Mirror(node, store, self) for node, store in self.stores.items()}
        self.roles = Roles(1, 0, "a", frozenset(standbys))
        self.primary.create(size)
        self.decide()

    @property
    def primary(self):
        return self.mirrors[self.roles.primary]

    def connect(self, node):
        near, far = End(self, self.roles.primary), End(self, node)
        near.other, far.other = far, near
        self.ends += [near, far]
        self.mirrors[node].accept(far, near.node)
        return near

    def flushed(self, token, is_durable):
        self.answers[token] = is_durable

    def decide(self, to=None, **changes):
        self.roles = self.roles._replace(round=self.roles.round + 1, **changes)
        for node in sorted(to or self.mirrors, key=lambda node: node == self.roles.primary):
            self.mirrors[node].tell(self.roles)

    def step(self):
        """Deliver what has been sent. Return whether there was anything."""
        ready = [end for end in self.ends if end.inbox and end.node not in self.silent]
        for end in ready:
            data, end.inbox = end.inbox, b""
            assert len(data) == self.mirrors[end.node].receive(end, memoryview(data))
        return bool(ready)

    def deliver(self):
        while self.step():
            pass
        for end in self.ends:
            if end.other.is_closed and end.node not in self.silent:
                self.mirrors[end.node].closed(end)

    def tick(self, count=1):
        for _ in range(count):
            for mirror in self.mirrors.values():
                mirror.tick()
            self.deliver()

    def settle(self):
        self.tick(2 * LIMITS.retry_ticks + 1)
        assert all(copy.is_in_sync for copy in self.primary.status().copies.values())
        self.decide(synchronous=self.roles.standbys)
        return self

    def restart(self, node, roles=None):
        for end in self.ends:
            end.is_closed |= end.node == node
        self.mirrors[node] = Mirror(node, self.stores[node], self)
        self.mirrors[node].tell(roles or self.roles)

    def take_over(self, node, **changes):
        self.decide(to=self.roles.standbys, is_taking_over=True)
        assert self.mirrors[node].status().has_refused
        others = frozenset(self.mirrors) - {node}
        changes |= {"standbys": others, "synchronous": frozenset(), "is_taking_over": False}
        self.decide(epoch=self.roles.epoch + 1, primary=node, **changes)

    def images(self, node):
        return {name: image.contents() for name, image in self.stores[node].images.items()}

    def copy(self, node="b"):
        return self.primary.status().copies[node]
