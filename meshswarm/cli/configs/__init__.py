"""`meshswarm config` and `meshswarm secret`."""
