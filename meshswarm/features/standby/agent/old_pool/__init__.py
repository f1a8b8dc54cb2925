"""Run the volume groups in a btrfs pool of release 0.6, and convert them into mirrored ones."""
