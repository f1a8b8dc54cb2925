"""`meshswarm node autoscale`, and the providers that come with meshswarm."""
