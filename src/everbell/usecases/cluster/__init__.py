"""The cluster: its nodes, their shards and their versions."""
