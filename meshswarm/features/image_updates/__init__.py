"""Notice new images behind the tags of services, and release them where users ask for that."""
