"""Put the decisions of the leader into words: what slots, rollouts and takeovers wait for."""
