"""Pack the files of a project that services mount by relative paths, and send them to the cluster.

Other hosts do not have these files, so the cluster keeps them as configs: a file as it is, and a
folder as a tar archive. Content that services only read is part of them, so new content is a new
revision. A folder that a service may write becomes a volume, which is filled with the content while
it is empty. All services that mount the folder have this volume, and `actions.folders` sends it
later edits.

Content that is too large for configs is not read here. Its mount is marked `UNSENT`, and the deploy
streams it to the nodes.
"""

import hashlib
import io
import posixpath
import re
import tarfile
from collections.abc import Callable, Iterable, Mapping
from enum import Enum

from attrs import evolve, field, frozen

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.convert.files import MAX_BYTES, Content, warn_of_ciphertext
from meshswarm.compose.convert.mounts import is_of_project
from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.source.assembly import Read
from meshswarm.model.file import PATH_LABEL, UNDATED_LABEL, Config, FileForm, FileKind, FileUse
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import SINGLE_FILE, UNSENT, Mount, MountKind

MAX_FILE_BYTES = 1 << 20
"""The largest size of a single file in a config."""

MAX_ALL_BYTES = 16 << 20
"""The largest size of all files in the configs of one project."""

MAX_ENTRIES = 5_000
"""The largest number of files, folders and links in one folder that travels as configs."""


_PIECE = MAX_BYTES[FileKind.CONFIG]
"""The size of each config of a folder. A deploy may mix pieces with old and new times."""

assert _PIECE % 64 == 0, "no cut may separate the time in a tar header from its checksum"


class EntryKind(Enum):
    """The kind of a path in the project."""

    FILE = "file"
    FOLDER = "folder"
    LINK = "link"
    OTHER = "other"


@frozen(kw_only=True)
class FolderEntry:
    """A file, folder or link in a folder, or the listed path itself, whose `path` is empty."""

    path: str = ""
    """The path relative to the folder."""
    kind: EntryKind
    size: int = 0
    is_executable: bool = False
    mode: int = field(default=0o755, eq=False)
    """The permission bits. Like the owner, they matter only in folders that a service may write."""
    owner: tuple[int, int] = field(default=(0, 0), eq=False)
    """The numbers of the user and group."""
    changed_s: int = field(default=0, eq=False)
    """The time of the last change, in seconds since 1970; 0 if it is not known."""
    leads_to: str = ""
    """The target of a link."""
    real_path: str = field(default="", eq=False)
    """For the listed path itself, its absolute path without links."""


@frozen(kw_only=True)
class Writable:
    """A path of the project that this or another service may write, with its mount in the Compose
    file."""

    service: str
    """The full name of the service."""
    mount: Mount
    targets: tuple[str, ...]
    """The targets of all mounts of the service in the file, in their order."""


@frozen(kw_only=True)
class FolderUse:
    """A mount of a folder of the project, and what replaces it unless it is part of another one."""

    service: str
    """The full name of the service or job."""
    path: str
    """The path relative to the project's folder."""
    is_written: bool
    """Whether this or another service may write exactly this folder."""
    mount: Mount
    targets: tuple[str, ...]
    """The targets of all mounts of the service in the file, in their order."""
    mounts: tuple[Mount, ...]
    files: tuple[FileUse, ...]


Look = Callable[[str, int], tuple[FolderEntry, ...]]
"""Lists the entries at an absolute path, itself first, up to a maximum number.

The list is empty if nothing is there.
"""


@frozen(kw_only=True)
class Taken:
    """A file or folder of the project that is sent with a deploy."""

    path: str
    """The path relative to the project's folder."""
    files: int | None
    """The number of files in the folder, or None for a single file."""
    size: int
    contents: tuple[Content, ...] = field(repr=False)
    form: FileForm
    is_executable: bool = False

    @property
    def is_large(self) -> bool:
        """Return whether it is streamed to the nodes. Its size and content are then unknown."""
        return not self.contents

    def uses(self, target: str) -> tuple[FileUse, ...]:
        """Return the file uses that give a task this file or folder at `target`."""
        mode = 0o555 if self.is_executable else None
        first, *more = (
            FileUse(kind=content.kind, source=content.name, target=target, mode=mode)
            for content in self.contents
        )
        return (evolve(first, form=self.form), *(evolve(use, form=FileForm.MORE) for use in more))


class FilePacker:
    """Packs the files that the services of one stack mount from the project, each path once."""

    def __init__(self, stack: str, directory: str, read: Read, look: Look) -> None:
        self._stack, self._directory, self._read, self._look = stack, directory, read, look
        self._taken: dict[tuple[str, bool], Taken | None] = {}
        self.writable: list[Writable] = []
        self.folders: list[FolderUse] = []
        self.written: frozenset[str] = frozenset()
        """The absolute paths that services may write."""
        self._left = MAX_ALL_BYTES

    @property
    def taken(self) -> tuple[Taken, ...]:
        """Return all packed files and folders, in the order of the services."""
        return tuple(
            taken for taken in self._taken.values() if taken is not None and not taken.is_large
        )

    def pack(
        self, source: str, place: Cursor, *, is_seed: bool = False, is_optional: bool = False
    ) -> Taken | None:
        """Return the file or folder at an absolute path, or None if it cannot be sent.

        The reason is reported. With `is_seed` it keeps owners, modes and times, to fill a volume.
        With `is_optional`, nothing is the same as an empty folder.
        """
        key = (source, is_seed)
        if key not in self._taken:
            self._taken[key] = None
            try:
                self._taken[key] = self._packed(
                    source, place, is_seed=is_seed, is_optional=is_optional
                )
            except (Unfit, OSError) as error:
                place.fault(f"`{self.path_of(source)}` {error}")
        return self._taken[key]

    def kind_of(self, source: str) -> EntryKind | None:
        """Return the kind of the entry at an absolute path, or None if it cannot be read."""
        try:
            return next((entry.kind for entry in self._look(source, 1)), None)
        except OSError:
            return None

    def around(self, source: str) -> str:
        """Return the written folder around a path, other than the project's; empty for none."""
        outer = (path for path in sorted(self.written) if source.startswith(f"{path}/"))
        return next((self.path_of(info) for info in outer if info != self._directory), "")

    def volume_of(self, source: str) -> str:
        """Return the name of the volume that replaces a folder that services may write."""
        return self._name(source)

    def _packed(self, source: str, place: Cursor, *, is_seed: bool, is_optional: bool) -> Taken:
        try:
            return self._read_whole(source, place, is_seed=is_seed, is_optional=is_optional)
        except PermissionError:
            if not is_seed:
                raise
            # A database's folder belongs to its user. Only the first deploy needs to read it.
            return self._large(source, is_folder=True)

    def _large(self, source: str, *, is_folder: bool) -> Taken:
        form = FileForm.FOLDER if is_folder else FileForm.WHOLE
        return Taken(path=self.path_of(source), files=None, size=0, contents=(), form=form)

    def _read_whole(self, source: str, place: Cursor, *, is_seed: bool, is_optional: bool) -> Taken:
        entries = self._look(source, MAX_ENTRIES + 1)
        if not entries and is_optional:
            entries = (FolderEntry(kind=EntryKind.FOLDER),)
        if not entries:
            raise Unfit("is not in the project; for a path of the nodes write an absolute one")
        is_folder, size = entries[0].kind is EntryKind.FOLDER, sum(entry.size for entry in entries)
        is_large = len(entries) > MAX_ENTRIES or size > self._left
        is_large = is_large or any(entry.size > MAX_FILE_BYTES for entry in entries)
        if not (is_large and is_seed):  # a database may leave its socket among its files
            _refuse_special(entries)
        if is_large:
            return self._large(source, is_folder=is_folder)
        self._left -= size
        files = [entry for entry in entries if entry.kind is EntryKind.FILE]
        contents = {entry.path: self._content(source, entry) for entry in files}
        shown = self.path_of(source)
        for path, content in contents.items():
            warn_of_ciphertext(place, f"{shown}/{path}" if path else shown, content)
        data, form = contents.get("", b""), FileForm.WHOLE
        if is_seed:
            data, form = archive_of(entries, contents, is_seed=True), FileForm.SEED
        elif is_folder:
            data, form = archive_of(entries[1:], contents), FileForm.FOLDER
        pieces = self._pieces(source, data, ".seed" if is_seed else "")
        if is_seed and any(entry.changed_s for entry in entries):
            undated = archive_of(without_times(entries), contents, is_seed=True)
            pieces = tuple(
                map(_with_digest, pieces, self._pieces(source, undated, ""), strict=False)
            )
        return Taken(
            path=shown,
            files=len(files) if is_folder else None,
            size=sum(map(len, contents.values())),
            contents=pieces,
            form=form,
            is_executable=not is_folder and entries[0].is_executable,
        )

    def _content(self, source: str, entry: FolderEntry) -> bytes:
        content = self._read(posixpath.join(source, entry.path) if entry.path else source)
        if content is None or len(content) != entry.size:
            raise Unfit("changed while it was read; deploy again")
        return content

    def _pieces(self, source: str, data: bytes, ending: str) -> tuple[Content, ...]:
        """Return the configs that together hold the data. Equal paths have equal names."""
        return tuple(
            Content(
                kind=FileKind.CONFIG,
                name=self._name(source) + ending + (f".{start // _PIECE}" if start else ""),
                data=data[start : start + _PIECE],
                labels={PATH_LABEL: self.path_of(source)},
            )
            for start in range(0, max(1, len(data)), _PIECE)
        )

    def _name(self, source: str) -> str:
        return name_of(self._stack, self.path_of(source))

    def path_of(self, source: str) -> str:
        """Return an absolute path relative to the project's folder."""
        return posixpath.relpath(source, self._directory)


def name_of(stack: str, path: str) -> str:
    """Return the name of the volume or the first config that replaces a path of the project."""
    mark = hashlib.blake2b(path.encode(), digest_size=4).hexdigest()
    readable = re.sub(r"[^a-zA-Z0-9._-]+", "-", path).strip("-.")
    return f"{stack}_{readable}"[:46] + f".{mark}"


def without_times(entries: Iterable[FolderEntry]) -> tuple[FolderEntry, ...]:
    """Return copies of the entries without their times."""
    return tuple(evolve(entry, changed_s=0) for entry in entries)


def _with_digest(piece: Content, undated: Content) -> Content:
    return evolve(piece, labels={**piece.labels, UNDATED_LABEL: _undated_digest(undated)})


def has_same_files(piece: Content, stored: object) -> bool:
    """Return whether a stored config has this piece of a writable folder, apart from the times.

    Each clone of a project has other times, and must not count as a change.
    """
    if not isinstance(stored, Config) or UNDATED_LABEL not in {*piece.labels, *stored.labels}:
        return False
    return _undated_digest(piece) == _undated_digest(stored)


def _undated_digest(piece: Content | Config) -> str:
    return piece.labels.get(UNDATED_LABEL) or hashlib.sha256(piece.data).hexdigest()


def _refuse_special(entries: Iterable[FolderEntry]) -> None:
    for entry in entries:
        if entry.kind is EntryKind.OTHER:
            which = f"has `{entry.path:.100}`, which" if entry.path else "is a file that"
            raise Unfit(f"{which} is neither file nor folder; write an absolute path for it")


def archive_of(
    entries: Iterable[FolderEntry], contents: Mapping[str, bytes], *, is_seed: bool = False
) -> bytes:
    """Return a tar archive that depends only on names, contents and executable bits.

    Owners and times differ between people who have the same project. With `is_seed` files keep
    their owners, modes and times, because a service may write them.
    """
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for entry in sorted(entries, key=_path):
            member = tarfile.TarInfo(entry.path or ".")
            member.mode = 0o555 if entry.is_executable else 0o444
            match entry.kind:
                case EntryKind.FOLDER:
                    member.type, member.mode = tarfile.DIRTYPE, 0o755
                case EntryKind.LINK:
                    member.type, member.linkname = tarfile.SYMTYPE, entry.leads_to
                case _:
                    member.size = len(contents[entry.path])
            if is_seed:
                member.mode, (member.uid, member.gid) = entry.mode, entry.owner
                member.mtime = entry.changed_s
            archive.addfile(member, io.BytesIO(contents.get(entry.path, b"")))
    return packed.getvalue()


def _path(entry: FolderEntry) -> str:
    return entry.path


# --- the stack with its files ---------------------------------------------------------------------


def with_files(spec: StackSpec, root: Section, packer: FilePacker) -> StackSpec:
    """Return the stack with the project's files in place of the mounts of its paths."""

    def section_of(service: ServiceSpec, kind: str) -> Section:
        section: Section = root.get(kind)[service.name.removeprefix(f"{spec.name}_")]
        return section

    def packed(service: ServiceSpec, kind: str) -> ServiceSpec:
        return _with_files(service, section_of(service, kind), packer)

    everyone = [(service, "services") for service in spec.services]
    everyone += [(job.service, "jobs") for job in spec.jobs]
    packer.written = frozenset(
        str(mount.source)
        for service, kind in everyone
        for mount, place in _mounted(service, section_of(service, kind))
        if _is_of_project(mount, place) and not mount.read_only
    )
    services = tuple(packed(service, "services") for service in spec.services)
    jobs = tuple(evolve(job, service=packed(job.service, "jobs")) for job in spec.jobs)
    names = tuple(content.name for taken in packer.taken for content in taken.contents)
    return evolve(spec, services=services, jobs=jobs, configs=(*spec.configs, *names))


def _mounted(service: ServiceSpec, section: Section) -> tuple[tuple[Mount, Cursor], ...]:
    """Return a container's mounts with their places in the file."""
    if service.task.runtime is not RuntimeKind.DOCKER:
        return ()
    places: tuple[tuple[Mount, Cursor], ...] = section.get("volumes", ())
    pairs = zip(service.task.mounts, places, strict=True)
    return tuple((mount, place) for mount, (_, place) in pairs)


def _with_files(service: ServiceSpec, section: Section, packer: FilePacker) -> ServiceSpec:
    task = service.task
    if task.runtime is not RuntimeKind.DOCKER:
        return service
    mounts: list[Mount] = []
    files, targets = list(task.files), tuple(mount.target for mount in task.mounts)
    for mount, place in _mounted(service, section):
        if not _is_of_project(mount, place):
            mounts.append(mount)
            continue
        if str(mount.source) in packer.written:
            packer.writable.append(Writable(service=service.name, mount=mount, targets=targets))
        volume, uses = _packed(mount, place, packer)
        source = str(mount.source)
        if packer.kind_of(source) is not EntryKind.FILE:
            packer.folders.append(
                FolderUse(
                    service=service.name,
                    path=packer.path_of(source),
                    is_written=source in packer.written,
                    mount=mount,
                    targets=targets,
                    mounts=volume,
                    files=uses,
                )
            )
        mounts += volume
        files += uses
    return evolve(service, task=evolve(task, mounts=tuple(mounts), files=tuple(files)))


def _is_sqlite(file: Taken) -> bool:
    """Return whether the file is a database. An empty or unread one is judged by its name."""
    if file.contents and (data := file.contents[0].data):
        return data.startswith(b"SQLite format 3\0")
    return file.path.endswith((".db", ".sqlite", ".sqlite3"))


def _packed(
    mount: Mount, place: Cursor, packer: FilePacker
) -> tuple[tuple[Mount, ...], tuple[FileUse, ...]]:
    """Return the volume, the files, or both, that replace a mount of the project."""
    source = str(mount.source)
    kind = packer.kind_of(source)
    is_single = kind is EntryKind.FILE
    is_missing = kind is None and not _is_named_like_file(source)
    if is_single or source not in packer.written:
        if is_missing:
            place.warn("the folder is not in the project, so the service gets an empty one")
        taken = packer.pack(source, place, is_optional=is_missing)
        if not mount.read_only and taken is not None and _is_sqlite(taken):
            place.fault(
                "a single file is sent read-only, so the service could not write this database; "
                "mount its folder instead, or add `:ro`"
            )
        elif not mount.read_only:
            place.warn("a single file is sent read-only; mount its folder if the service writes it")
        if taken is not None and taken.is_large:
            copy = Mount(
                kind=MountKind.PROJECT,
                target=mount.target,
                read_only=True,
                subpath=SINGLE_FILE if is_single else "",
                project_path=taken.path,
                content=UNSENT,
            )
            return (copy,), ()
        return (), (() if taken is None else taken.uses(mount.target))
    if kind is None:
        place.warn(
            "the folder is not in the project, so the service gets an empty volume, "
            "unless an earlier deploy has filled it"
        )
    taken = None if kind is None else packer.pack(source, place, is_seed=True)
    uses = () if taken is None or taken.is_large else taken.uses(mount.target)
    volume = Mount(
        kind=MountKind.VOLUME,
        source=packer.volume_of(source),
        target=mount.target,
        read_only=mount.read_only,
        no_copy=taken is not None,
    )
    if taken is not None and taken.is_large:
        volume = evolve(volume, project_path=taken.path, content=UNSENT)
    return (volume,), uses


def _is_named_like_file(path: str) -> bool:
    """Return whether a missing path is rather a file, such as `nginx.conf` or `Caddyfile`."""
    name = posixpath.basename(path)
    return "." in name.removeprefix(".") or name.endswith("file")


def _is_of_project(mount: Mount, place: Cursor) -> bool:
    """Return whether the mount has a path of the project as its source."""
    is_path = mount.kind is MountKind.BIND and mount.source is not None
    return is_path and is_of_project(place) and "{{" not in str(mount.source)
