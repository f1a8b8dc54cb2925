"""Change single services: update, scale, roll back, restart and remove them."""
