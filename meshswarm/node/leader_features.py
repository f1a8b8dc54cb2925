"""Create the features' parts on a manager, and list the methods of agents that it passes on.

The work of the parts begins when that manager leads.
"""

from functools import partial

from meshswarm.agent.agent import Agent, Work
from meshswarm.cluster.agents import registry_access
from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.members.leader_choice import leave_if_unhealthy
from meshswarm.cluster.members.witness import LinkWatch
from meshswarm.features.alerts.leader.notifier import Notifier
from meshswarm.features.autoscale import agent as autoscale
from meshswarm.features.autoscale.leader.autoscaler import Autoscaler
from meshswarm.features.autoscale.leader.sources import sources_of
from meshswarm.features.backup import access as backup
from meshswarm.features.backup.leader.keeper import BackupKeeper
from meshswarm.features.backup.leader.session import Session
from meshswarm.features.backup.leader.source import BackupSource
from meshswarm.features.backup.restic import FOLDER
from meshswarm.features.builds import access as builds
from meshswarm.features.compose_projects import messages as compose_projects
from meshswarm.features.disks import access as disks
from meshswarm.features.entry import access as entry
from meshswarm.features.entry.leader.address import AddressMover
from meshswarm.features.entry.leader.dns import DnsKeeper
from meshswarm.features.entry.leader.keeper import CertificateKeeper
from meshswarm.features.git.leader.children import Children
from meshswarm.features.git.leader.keys import serve_git_keys
from meshswarm.features.git.leader.poller import GitKeeper
from meshswarm.features.host_paths import agent as host_paths
from meshswarm.features.image_updates.leader import keep_images_current
from meshswarm.features.images import access as images
from meshswarm.features.images.leader import serve_image_directory
from meshswarm.features.images.reminders import ImageReminders
from meshswarm.features.kept_logs import agent as kept_logs
from meshswarm.features.last_words.leader import LastWordsKeeper
from meshswarm.features.pools.leader.keeper import PoolKeeper
from meshswarm.features.project_folders import access as project_folders
from meshswarm.features.standby import access as standby
from meshswarm.features.vitals.leader import Vitals
from meshswarm.features.volume_backups import access as volume_backups
from meshswarm.features.volume_backups.leader import BackupRunner
from meshswarm.features.volume_transfers import access as volume_transfers
from meshswarm.features.volume_transfers.leader import TransferReminders
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.git import HookPort
from meshswarm.model.network import is_loopback
from meshswarm.network import trial
from meshswarm.settings import Settings


def serve_features(
    manager: ManagerNode, endpoint: Endpoint, settings: Settings | None = None
) -> None:
    """Let the manager answer the features' calls, and pass on those that are for agents."""
    me = manager.identity
    manager.relay.nodes.methods.update(METHODS)
    serve_image_directory(endpoint, lambda: manager.driver.feed.view)
    serve_git_keys(manager, endpoint, hook_port(settings) if settings else HookPort())
    BackupSource(
        manager.driver,
        manager.proposals,
        manager.encryption,
        endpoint,
        me.cluster_id,
        me.cluster_name,
        me.name,
    )


def hook_port(settings: Settings) -> HookPort:
    """Return the address under which a git server most likely reaches this manager."""
    http = settings.http
    if not (http.enabled and http.listen):
        return HookPort()
    host, _, port = http.listen.rpartition(":")
    if is_loopback(host.strip("[]")):
        return HookPort(origin=f"http://{http.listen}")
    if http.names:
        host = f"[{http.names[0]}]" if ":" in http.names[0] else http.names[0]
    elif host.strip("[]") in ("", "0.0.0.0", "::"):
        host = settings.me.address.rpartition(":")[0]
    return HookPort(origin=f"https://{host}:{port}", has_cert_file=http.cert_file is not None)


def leader_parts(manager: ManagerNode, endpoint: Endpoint, agent: Agent) -> dict[str, Work]:
    """Return the features' parts by name. They reach other nodes through this node's agent."""
    sources = sources_of(manager, endpoint, agent.reach)
    notifier = Notifier(manager, manager.identity.cluster_name)
    parts: dict[str, Work] = {
        "unhealthy leader": partial(leave_if_unhealthy, manager.driver, manager.proposals),
        "certificates": CertificateKeeper(manager, endpoint).run,
        "last words": LastWordsKeeper(manager).run,
        "address": AddressMover(manager).run,
        "dns": DnsKeeper(manager, endpoint).run,
        "repository": BackupKeeper(Session(manager, agent.reach, agent.data_dir / FOLDER)).run,
        "git": GitKeeper(manager, Children(manager, endpoint), agent.data_dir / "git").run,
        "image reminders": partial(
            ImageReminders(manager.proposals.propose, agent.reach).run, manager.driver
        ),
        "transfers": TransferReminders(manager.driver, agent.reach).run,
        "backups": BackupRunner(manager, agent.reach).run,
        "alerts": notifier.run,
        "autoscale": Autoscaler(manager, endpoint, sources).run,
        "vitals": Vitals(manager, endpoint, agent.reach, agent.data_dir / "curves").run,
        "image updates": partial(keep_images_current, manager, endpoint),
        "pools": PoolKeeper(manager, manager.identity.cluster_id).run,
    }
    if not agent.identity.is_witness:
        return parts
    # A witness answers the features' calls, and does only the work of a manager that does not lead.
    links = LinkWatch(manager.identity.node_id, manager.membership, endpoint)
    agent.symptoms.of_links = links.symptoms
    return {"vitals": parts["vitals"], "alerts": notifier.life_signs.run, "links": links.run}


# --- the methods of agents, each with the callers that may use it ---------------------------------

METHODS: dict[str, NodeMethod] = {
    trial.METHOD: NodeMethod(need=Need(AccessRole.ADMIN, "trying the overlay")),
    trial.ROUND_TRIPS: NodeMethod(need=Need(AccessRole.VIEW)),
    **registry_access.METHODS,
    **autoscale.METHODS,
    **backup.METHODS,
    **builds.METHODS,
    **compose_projects.METHODS,
    **disks.METHODS,
    **entry.METHODS,
    **host_paths.METHODS,
    **images.METHODS,
    **kept_logs.METHODS,
    **project_folders.METHODS,
    **standby.METHODS,
    **volume_backups.METHODS,
    **volume_transfers.METHODS,
}
