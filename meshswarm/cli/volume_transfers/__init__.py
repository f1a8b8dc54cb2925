"""`meshswarm volume move` and `volume moves`."""
