"""Earlier and later releases of Everbell, and scripts that run inside them."""
