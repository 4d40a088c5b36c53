"""Layer 5 of 5: tasks, the queue that declares them, and the workers that run them."""
