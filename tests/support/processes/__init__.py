"""Real nodes, agents and commands in their own processes."""
