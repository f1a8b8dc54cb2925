"""Save the data of volumes, by hand or on a schedule, and restore it."""
