"""The stacks of the `postgres` listener."""
