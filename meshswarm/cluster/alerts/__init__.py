"""Store alerts and deliver their notifications. `control.alerts` decides which alerts fire."""
