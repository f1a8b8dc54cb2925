"""`meshswarm volume backup`, `volume restore` and `volume backups`."""
