# This turns off keep-alive. With it, a thread of Puma 5 waits 0.2 s for the next request on the same connection, so the benchmark
# would measure how each proxy reuses its connections instead of how it balances.
queue_requests false
