"""`meshswarm service` and `meshswarm why`."""
