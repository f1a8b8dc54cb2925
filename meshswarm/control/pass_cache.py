"""Keep results of one pass for the next one."""

from attrs import Factory, define

from meshswarm.control.scheduling.loads import Loads
from meshswarm.control.services.idle_slots import IdleSlots
from meshswarm.control.volumes.users import VolumeUsers
from meshswarm.store.view import View


@define
class Kept:
    """Results that were computed from rows, and hold while these rows are unchanged. They alter no
    decision."""

    loads: Loads = Factory(Loads)
    resting: IdleSlots = Factory(IdleSlots)
    volume_users: VolumeUsers = Factory(VolumeUsers)
    quiet_view: View | None = None
    """The view of the last pass, if that pass has decided nothing."""
