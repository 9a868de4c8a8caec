"""Whether this process belongs to its node, and which of its sockets do.

Everbell *owns the process* under `everbell start`, ``app.run()`` and Django's runner. In any other
program, the node is a guest, and leaves the process as its host has set it up.
"""

import socket
import threading
import weakref

OWNED = threading.Event()
"""Set while Everbell owns the process."""
LISTENERS: weakref.WeakSet[socket.socket] = weakref.WeakSet()
"""The sockets on which the node accepts connections."""
