"""Layer 4 of 5: enqueuing and steering jobs, and a job with its steps as a handler sees it."""
