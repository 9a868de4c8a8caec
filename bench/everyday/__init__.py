"""What everyday operations cost, through each interface."""
