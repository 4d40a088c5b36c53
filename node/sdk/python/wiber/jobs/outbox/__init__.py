"""The part of the outbox that an enqueue needs. `wiber.outbox` has the table and the relay."""
