"""Jobs: their definitions, and checking and changing them."""
