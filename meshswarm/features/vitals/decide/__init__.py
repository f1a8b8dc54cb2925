"""The pure decisions about requests, releases and curves."""
