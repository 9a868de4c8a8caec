"""Moving the crontabs and timers of a machine into Everbell, and back."""
