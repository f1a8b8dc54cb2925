"""`meshswarm entry`: enable, disable and inspect the HTTP entry."""
