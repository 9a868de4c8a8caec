"""What several pages use. No module here has a route."""
