"""The program that sends one chat message."""

# After an install, a running node of the previous release starts this program from the new files.
# So its path and its message, `ChatMessage`, must stay for one release.

import sys

from everbell.executors.notify.chat import main

if __name__ == "__main__":
    sys.exit(main())
