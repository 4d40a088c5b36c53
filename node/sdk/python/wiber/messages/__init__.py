"""Layer 3 of 5: the client, which stores, reads and follows messages."""
