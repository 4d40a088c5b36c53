"""Layer 1 of 5: errors, and the forms of messages, values and job details. Nothing here talks to a node."""
