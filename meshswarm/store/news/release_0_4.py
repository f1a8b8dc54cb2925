"""List the additions of release 0.4, topic by topic."""

from meshswarm.model.image import Image, ImageName, Manifest, ProjectPath
from meshswarm.model.stack import Owner, Stack
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.news.news import News
from meshswarm.store.topics.images import NameImage
from meshswarm.store.topics.owners import RecordOwners
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import Table

NEWS = News()
NEWS |= News(attributes={ImageName: frozenset({"sources"}), NameImage: frozenset({"sources"})})
NEWS |= News(classes=frozenset({BindPaths}))
NEWS |= News(classes=frozenset({Owner, RecordOwners}), tables=frozenset({Table.OWNERS}))

NEWS |= News(
    classes=frozenset({ProjectPath}),
    attributes={
        Mount: frozenset({"project_path", "content"}),
        Manifest: frozenset({"files"}),
        Image: frozenset({"is_discarded"}),
    },
    members={MountKind: frozenset({"PROJECT"})},
)

NEWS |= News(attributes={Stack: frozenset({"revision"})})
