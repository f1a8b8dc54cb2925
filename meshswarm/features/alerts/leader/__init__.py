"""Store alerts and deliver their notifications. `features.alerts.decide` decides which alerts
fire."""
