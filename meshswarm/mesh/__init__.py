"""Carry messages, calls and streams between nodes over CURVE-encrypted ZeroMQ.

Reading order: `peers` and `limits` (values), `frames` (the bytes), `channel` (the conversation on
one lane), `channel_calls` (its calls and streams), `listener` and `dialer` (the connections),
`joiners` (unknown keys), `name_resolution` (host names to addresses), `links` (what callers use),
`endpoint` (all of it behind one class).

Invariants:

- A node's identity is its CURVE public key. The sender that a message claims equals the
  authenticated key, or the message is dropped and counted. Nothing unauthenticated reaches a
  handler.
- Nothing here blocks the event loop, and no input can end it. A message that cannot be read is
  dropped, counted, and logged once per peer and minute.
- On one lane messages arrive in order and at most once. An older process of a node is fenced.
- A call ends with an answer, the peer's typed error, `Unavailable` (the call was not carried out)
  or `OutcomeUnknown`. A stream never outlives either of its ends.
- Every queue and table has a limit (`limits`), with what happens when it is full.
- Sockets are only used on the event loop's thread. The loop itself proves that a peer lives (PING,
  PONG); the time-outs of TCP only close dead connections.

Deliberately absent: what messages mean, Raft, attrs conversion, retries of calls, relaying.
"""
