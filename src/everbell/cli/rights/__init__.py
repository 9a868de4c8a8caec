"""Rights: credentials, people, and what they may see and do."""
