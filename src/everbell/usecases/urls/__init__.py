"""The URLs of single jobs: pings and starts."""
