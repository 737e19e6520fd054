"""What tests of a failing PostgreSQL share: short deadlines, server settings, and a connection that breaks on one side."""

import asyncio
import contextlib
import re
import socket
import tempfile
import threading
from pathlib import Path

import pytest
from lease_steps import put
from waiting import block_until

from node.backend.store import leadership
from node.backend.store import lease as leases
from node.backend.store.store import StoreUnavailable
from node.config.model import BackendConfig
from node.runtime import postgres as connections
from node.runtime.runtime import SystemRuntime

PATIENCE_S = 30
SOCKET = ".s.PGSQL.5432"


def shorten_deadlines(monkeypatch):
    monkeypatch.setattr(leases, "MIN_WRITE_TIMEOUT_S", 0.5)
    monkeypatch.setattr(leases, "RELEASE_TIMEOUT_S", 0.5)
    monkeypatch.setattr(leadership, "MAX_WAIT_S", 0.1)
    monkeypatch.setattr(leadership, "REJECTED_FOR_S", 0.3)
    monkeypatch.setattr(connections, "LOCK_TIMEOUT_MS", 200)


def configure(server, name, value):
    server.execute(f"ALTER SYSTEM SET {name} = '{value}'")
    server.execute("SELECT pg_reload_conf()")
    block_until(lambda: server.execute(f"SHOW {name}") == [(value,)])


@contextlib.contextmanager
def configured(server, name, value):
    ((before,),) = server.execute(f"SHOW {name}")
    configure(server, name, value)
    try:
        yield
    finally:
        configure(server, name, before)


def put_until_durable(store, value=b"x"):
    """As the journal does."""

    def is_durable():
        with contextlib.suppress(StoreUnavailable):
            put(store, value)
            return True
        return False

    block_until(is_durable, PATIENCE_S)


def standing_by(directory, url, lease_s=1.0):
    directory.mkdir(exist_ok=True)
    if not (directory / "seed").exists():
        (directory / "seed").write_text("11" * 32)
    config = BackendConfig(data_dir=str(directory), database=url, lease_s=lease_s)
    return asyncio.ensure_future(leadership.lead(config, SystemRuntime(lambda *_: None), standby=True))


async def dismiss(standby):
    standby.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asyncio.wait_for(standby, PATIENCE_S)


class Relay:
    """Between client and server. From the first occurrence of `loses` on, the server gets nothing more."""

    def __init__(self, server, url, *, tells_client):
        self.loses = b""
        self.round_trips = 0
        self.hides_process_id = False  # as a pooler does, which answers the login itself
        self._tells_client = tells_client
        self._target, self._sockets = str(server.directory / SOCKET), []
        self._directory = tempfile.TemporaryDirectory(prefix="relay-")
        self.url = url.replace(str(server.directory), self._directory.name)
        self._listener = socket.create_server(str(Path(self._directory.name) / SOCKET), family=socket.AF_UNIX)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.socket(socket.AF_UNIX)
                self._sockets += [client, server]
                server.connect(self._target)
                for ends in ((client, server, True), (server, client, False)):
                    threading.Thread(target=self._carry, args=ends, daemon=True).start()

    def _carry(self, source, target, is_from_client):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                self.round_trips += is_from_client * data.count(b"S\0\0\0\4")  # Sync
                if is_from_client and self.loses and self.loses in data:
                    target.sendall(data.partition(self.loses)[0])
                    self.loses = b""
                    if self._tells_client:
                        source.shutdown(socket.SHUT_RDWR)
                    return
                if self.hides_process_id and not is_from_client:
                    data = re.sub(rb"(?s)(K\0\0\0\x0c).{4}", rb"\1pool", data)  # BackendKeyData
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def close(self):
        for each in (self._listener, *self._sockets):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()
        self._directory.cleanup()
