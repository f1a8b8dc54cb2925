"""Make the spec of a source from the options of `git add` and from its present spec. Pure."""

import posixpath
from collections.abc import Collection, Sequence

from attrs import evolve, frozen

from meshswarm.actions.previews.policies import NO_CHANGE, PolicyChange, changed_policy
from meshswarm.compose.default_names import normalised
from meshswarm.errors import Conflict, Invalid
from meshswarm.features.git.decide.addresses import check_branch, parsed
from meshswarm.formats.wording import listed
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.git import Folder, GitSource, SourceSpec, SyncOutcome
from meshswarm.model.powers import checked_grants
from meshswarm.model.preview import MAX_PREFIX, slug
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View


@frozen(kw_only=True)
class SourceChange:
    """The options that a user has given. None and empty lists leave a setting as it is."""

    url: str
    name: str | None = None
    branch: str | None = None
    paths: Sequence[str] = ()
    """The folders to add to the source, each as `[STACK=]FOLDER`."""
    poll_s: float | None = None
    mends: bool | None = None
    build_on: str | None = None
    role: AccessRole | None = None
    other_stacks: Sequence[str] = ()
    all_stacks: bool | None = None
    powers: Sequence[str] = ()
    preview_branches: str | None = None
    """The pattern of the branches that get previews; `none` for no previews."""
    previews: PolicyChange = NO_CHANGE


def changed_spec(view: View, change: SourceChange) -> SourceSpec:
    """Return the source's spec after the change, with its old login."""
    repository = parsed(change.url).name
    if change.branch is not None:
        check_branch(branch := change.branch.removeprefix("refs/heads/"))
        change = evolve(change, branch=branch)
    name = _name(view, change, repository) if change.name is None else change.name
    old = view.git_sources.get(name)
    spec = old.spec if old else _new_spec(view, name, change.url)
    folders = _folders(view, old, change.paths, repository)
    node = change.build_on and view.find_node(change.build_on, to_act=True).name
    if spec.branch_of:
        raise Conflict(f"git source {name} is a preview", hint=f"change {spec.branch_of} instead")
    pattern = spec.preview_branches if change.preview_branches is None else change.preview_branches
    pattern = "" if pattern == "none" else pattern.removeprefix("refs/heads/")
    prefix = f"{slug(name, MAX_PREFIX - 1)}-" if pattern else None
    return evolve(
        spec,
        previews=changed_policy(view, spec.previews, prefix, change.previews),
        preview_branches=pattern,
        url=change.url,
        branch=change.branch or spec.branch,
        folders=folders,
        access=_access(spec, change, folders),
        poll_s=spec.poll_s if change.poll_s is None else change.poll_s,
        mends=spec.mends if change.mends is None else change.mends,
        build_on=spec.build_on if node is None else node,
    )


def _new_spec(view: View, name: str, url: str) -> SourceSpec:
    """Return a source without stacks. It gets the cluster's SOPS key unless another one has that.

    With a shared key, whoever can push to one source could decrypt the files of the other.
    """
    is_taken = any(not source.spec.has_own_key for source in view.git_sources.values())
    has_own_key = is_taken and managers_know(view, WITH_SAFE_DEFAULTS)
    return SourceSpec(name=name, url=url, folders=(), has_own_key=has_own_key)


def without_stacks(spec: SourceSpec, stacks: Collection[str]) -> SourceSpec:
    """Return the spec without these stacks, and without the right to them."""
    folders = tuple(folder for folder in spec.folders if folder.stack not in stacks)
    if not folders:
        hint = f"remove the whole source: meshswarm git rm {spec.name}"
        raise Invalid(f"git source {spec.name} would have no stack left", hint=hint)
    return evolve(spec, folders=folders, access=_access(spec, SourceChange(url=spec.url), folders))


def _name(view: View, change: SourceChange, repository: str) -> str:
    """Return the name of the source that has this URL and branch, or else a free name."""
    name = normalised(repository)
    same = sorted(
        source.name
        for source in view.git_sources.values()
        if _bare(source.spec.url) == _bare(change.url)
        and not source.spec.branch_of
        and (change.branch in (None, source.branch) or not source.branch)
    )
    if len(same) > 1 and name not in same:
        raise Conflict(f"{listed(same)} follow this repository", hint="choose one with --name")
    if same:
        return name if name in same else same[0]
    if taken := view.git_sources.get(name):
        raise Conflict(
            f"the name {name} is taken by the git source that follows "
            f"{taken.branch or 'the default branch'} of {taken.spec.url}",
            hint=f"to change that source, add `--name {name}`; for a second one, give another name",
        )
    if not name:
        raise Invalid("the URL gives no name for the source", hint="choose one with --name")
    return name


def _bare(url: str) -> str:
    return url.rstrip("/").removesuffix(".git")


def _folder(text: str, repository: str) -> Folder:
    stack, is_named, path = text.partition("=") if "=" in text else ("", "", text)
    if not path:
        raise Invalid(f"--path {text!r} names no folder", hint="the top of the repository is `.`")
    path = posixpath.normpath(path)
    if path.split("/")[0] in ("", ".."):
        hint = "write it from the top of the repository, such as apps/shop"
        raise Invalid(f"{path!r} is not a path within the repository", hint=hint)
    if not is_named:
        folder = posixpath.dirname(path) if path.endswith((".yml", ".yaml", ".json")) else path
        stack = normalised(repository if folder in ("", ".") else posixpath.basename(folder))
    if not stack:
        raise Invalid(f"{path!r} gives no name for its stack", hint="write --path STACK=FOLDER")
    return Folder(stack=stack, path=path, is_named=bool(is_named))


def _folders(
    view: View, old: GitSource | None, paths: Sequence[str], repository: str
) -> tuple[Folder, ...]:
    """Return the old folders and the given ones. A stack that exists never drops out."""
    if old is None:
        return tuple(dict.fromkeys(_folder(text, repository) for text in paths or ["."]))
    known = {folder.path for folder in old.spec.folders}
    given = [_folder(text, repository) for text in paths]
    given = [folder for folder in given if folder.is_named or folder.path not in known]
    _check_moved(view, old, given)
    kept = []
    for folder in old.spec.folders:
        is_missing = view.git_stacks[folder.stack].outcome is SyncOutcome.MISSING
        same = next((other for other in given if other.stack == folder.stack), None)
        is_guess = not folder.is_named and folder.stack not in view.stacks
        is_renamed = any(other.path == folder.path for other in given)
        if same is not None:
            if not (same.is_named or (is_missing and is_guess)):
                raise Conflict(
                    f"stack {folder.stack} already comes from {folder.path}",
                    hint=f"to move it, write --path {same.stack}={same.path}; for a second stack, "
                    "write another name before the =",
                )
            kept.append(same)
        elif not (is_guess and (is_renamed or (given and is_missing and folder.path == "."))):
            # The name of a stack at the top follows the correction of a mistyped URL.
            is_final = folder.is_named or old.commit.id
            kept.append(folder if is_final else _folder(folder.path, repository))
    return tuple(dict.fromkeys([*kept, *given]))


def _check_moved(view: View, old: GitSource, given: Sequence[Folder]) -> None:
    """Refuse a folder that may be a vanished one under a new name. It would get empty volumes."""
    stacks = [folder.stack for folder in old.spec.folders]
    new = [folder for folder in given if not folder.is_named and folder.stack not in stacks]
    for stack in (name for name in stacks if all(folder.stack != name for folder in given)):
        if new and stack in view.stacks and view.git_stacks[stack].outcome is SyncOutcome.MISSING:
            path = new[0].path
            raise Conflict(
                f"the folder of stack {stack} is gone, and {path} would become a second stack, "
                "with empty volumes",
                hint=f"if the folder has moved, write --path {stack}={path}; for a new stack, "
                f"--path {new[0].stack}={path}",
            )


def _access(old: SourceSpec, change: SourceChange, folders: Sequence[Folder]) -> Access:
    role, others = change.role or old.access.role, set(change.other_stacks)
    is_limited = bool(others) or change.all_stacks is False
    if role is AccessRole.ADMIN and is_limited:
        raise Invalid("the role admin cannot be limited to stacks", hint="use --role deploy")
    if change.all_stacks and others:
        raise Invalid("--all-stacks and --stack exclude each other")
    powers = checked_grants(change.powers) if change.powers else old.access.powers
    had_all = bool(old.folders) and old.access.role is AccessRole.DEPLOY and not old.access.stacks
    if role is AccessRole.ADMIN or change.all_stacks or (had_all and not is_limited):
        return Access(role=role, powers=powers)
    if change.all_stacks is None:
        others |= set(old.access.stacks) - {folder.stack for folder in old.folders}
    stacks = tuple(sorted(others | {folder.stack for folder in folders}))
    return Access(role=role, stacks=stacks, powers=powers)
