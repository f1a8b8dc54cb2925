"""Run the mirror's real core on small images, through faults of links, disks and the log."""
