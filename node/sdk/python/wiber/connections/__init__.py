"""Layer 2 of 5: the library's threads, and the connections to the nodes of a cluster."""
