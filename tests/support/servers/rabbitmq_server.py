"""A private RabbitMQ server on free loopback ports."""

import os
import signal
import socket
import subprocess
from pathlib import Path

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import require

PROGRAMS = Path("/usr/lib/rabbitmq/bin")
"""Debian's commands on the PATH would switch to the user of the machine's own server."""


class RabbitServer:
    """A server with its files in a directory."""

    def __init__(self, directory):
        require("rabbitmq-server")
        port = free_port()
        self.url = f"amqp://127.0.0.1:{port}"
        (directory / "rabbitmq.conf").write_text(f"listeners.tcp.1 = 127.0.0.1:{port}\n")
        self._env = os.environ | {
            "HOME": str(directory),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(free_port()),
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONFIG_FILE": str(directory / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(directory / "data"),
            "RABBITMQ_LOG_BASE": str(directory / "log"),
        }
        # Erlang would start its name server as a daemon that outlives the test.
        self._processes = [self._start("epmd"), self._start(PROGRAMS / "rabbitmq-server")]
        try:
            until(lambda: not socket.create_connection(("127.0.0.1", port)).close(), 30, "RabbitMQ")
        except BaseException:
            self.close()
            raise

    def _start(self, program):
        options = {"env": self._env, "stdout": subprocess.DEVNULL, "start_new_session": True}
        return subprocess.Popen([program], **options)

    def set_memory_alarm(self, *, is_on):
        """Block or unblock all publishers."""
        words = [PROGRAMS / "rabbitmqctl", "set_vm_memory_high_watermark", "0" if is_on else "0.9"]
        subprocess.run(words, env=self._env, check=True, capture_output=True, timeout=120)

    def close(self):
        for process in self._processes:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
