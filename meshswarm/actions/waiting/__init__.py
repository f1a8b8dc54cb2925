"""Wait until an accepted change has taken effect, or say why it will not."""
