"""Store the alerts that fire, and deliver their notifications."""
