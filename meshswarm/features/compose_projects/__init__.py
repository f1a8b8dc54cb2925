"""Find what Docker Compose, or anybody else, has left in the nodes' engines, and take it over."""
