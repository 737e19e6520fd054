"""A blocking connection to tor's control port, on stem's sockets, with a timeout on every call.

Not through stem.control.Controller: that one waits without a limit for a tor that hangs, and closing it while an event
arrives can lock both of its threads up for good.
"""

import codecs
import contextlib
import os
import queue
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any, Self

import stem
import stem.connection
import stem.socket

from tor.errors import PermanentError, TransientError

CLOSED = ""
# AuthSecurityFailure too: in SAFECOOKIE, tor also proves that it knows the cookie.
WRONG_COOKIE = (
    stem.connection.IncorrectCookieValue,
    stem.connection.IncorrectCookieSize,
    stem.connection.AuthSecurityFailure,
)
OnEvent = Callable[[str], None]
"""Called with each event of tor, and with CLOSED as the last."""


class TorCommandError(Exception):
    """Tor answered a command with an error."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(f"{text} ({code})")
        self.code = code
        self.text = text


class _ControlSocket(stem.socket.ControlSocket):  # type: ignore[misc]  # stem has no types
    """stem's socket, with a timeout for connecting and authenticating, until `unlimited` lifts it."""

    def __init__(self, address: str, timeout_s: float) -> None:
        super().__init__()
        self._address = address
        self._timeout_s = timeout_s
        self._raw: socket.socket | None = None

    def _make_socket(self) -> socket.socket:
        if self._address.startswith("unix:"):
            raw = socket.socket(socket.AF_UNIX)
            raw.settimeout(self._timeout_s)
            try:
                raw.connect(self._address.removeprefix("unix:"))
            except OSError:
                raw.close()
                raise
        else:
            host, _, port = self._address.rpartition(":")
            raw = socket.create_connection((host.strip("[]"), int(port)), self._timeout_s)
        self._raw = raw
        return raw

    def unlimited(self) -> None:
        assert self._raw is not None, "connected"
        self._raw.settimeout(None)


class ControlConnection:
    """An authenticated control connection. Safe to use from any thread; `on_event` is called in a thread of its own."""

    def __init__(
        self,
        address: str,
        *,
        timeout_s: float = 5.0,
        password: str = "",
        cookie_file: str = "",
        on_event: OnEvent = lambda _: None,
    ) -> None:
        """Raises TransientError if tor does not answer in time, and PermanentError if authentication cannot work."""
        self.address = address
        self.timeout_s = timeout_s
        self._on_event = on_event
        self._replies: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._turn = threading.Lock()
        self._socket = _ControlSocket(address, timeout_s)
        try:
            with _explained(address, timeout_s):
                self._socket.connect()
                self.method, self.tor_version = _authenticate(self._socket, password, cookie_file)
        except BaseException:
            self._socket.close()
            raise
        self._socket.unlimited()
        threading.Thread(target=self._read, name="tor control", daemon=True).start()

    def ask(self, command: str) -> list[str]:
        """The lines of tor's answer, without "OK". Raises TorCommandError, or TransientError on a timeout or close."""
        with self._turn:
            try:
                self._socket.send(command)
                reply = self._replies.get(timeout=self.timeout_s)
            except queue.Empty:
                self.close()
                raise TransientError(
                    f"tor at {self.address} said nothing for {self.timeout_s:g} s: it hangs, or is stopped"
                ) from None
            except stem.SocketError as error:
                raise TransientError(f"tor at {self.address} closed the control connection") from error
        if reply is None:
            raise TransientError(f"tor at {self.address} closed the control connection")
        return _lines(reply)

    def get_info(self, key: str) -> str:
        """One value of GETINFO, without its key."""
        return "\n".join(self.ask(f"GETINFO {key}")).removeprefix(f"{key}=").removeprefix("\n")

    def get_conf(self, key: str) -> list[tuple[str, str]]:
        """Options and their values as GETCONF lists them, in order; what is at its default is left out."""
        pairs = (line.partition("=") for line in self.ask(f"GETCONF {key}"))
        return [(name, unquote(value)) for name, equals, value in pairs if equals]

    def set_conf(self, options: list[tuple[str, str | None]]) -> None:
        """Set options all at once; None puts one back to its default."""
        self.ask("SETCONF " + " ".join(_assignment(name, value) for name, value in options))

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read(self) -> None:
        with contextlib.suppress(stem.SocketClosed):
            while True:
                try:
                    message = self._socket.recv()
                except stem.ProtocolError:
                    continue
                if message.content()[0][0] == "650":
                    self._on_event("\n".join(text for _, _, text in message.content()))
                else:
                    self._replies.put(message)
        self._socket.close()
        self._replies.put(None)
        self._on_event(CLOSED)


def _lines(reply: Any) -> list[str]:
    parts = reply.content()
    code, _, text = parts[-1]
    if not code.startswith("2"):
        raise TorCommandError(code, text)
    return [text for _, _, text in parts if text != "OK"]


def _assignment(name: str, value: str | None) -> str:
    return name if value is None else f"{name}={quote(value)}"


def quote(value: str) -> str:
    """An option's value as a C string, which SETCONF and torrc both read. stem 1.8 has no encoder."""
    escaped = (
        chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\{byte:03o}"
        for byte in os.fsencode(value)
    )
    return f'"{"".join(escaped)}"'


def unquote(value: str) -> str:
    """Tor quotes only the values that need it. A path need not be UTF-8."""
    if not value.startswith('"'):
        return value
    return os.fsdecode(codecs.decode(value[1:-1], "unicode_escape").encode("latin-1"))


def _authenticate(control: _ControlSocket, password: str, cookie_file: str) -> tuple[str, str]:
    """Authenticate by the best usable method. Returns its name and tor's version."""
    offered = stem.connection.get_protocolinfo(control)
    methods = {str(method).upper() for method in offered.auth_methods}
    cookie = cookie_file or offered.cookie_path
    if password and "PASSWORD" in methods:
        # stem escapes only quotes, and sends Latin-1.
        stem.connection.authenticate_password(
            control, password.replace("\\", "\\\\").encode().decode("latin-1")
        )
        used = "password"
    elif "NONE" in methods:
        stem.connection.authenticate_none(control)
        used = "none"
    elif "SAFECOOKIE" in methods and cookie:
        stem.connection.authenticate_safecookie(control, cookie)
        used = "safecookie"
    elif "COOKIE" in methods and cookie:
        stem.connection.authenticate_cookie(control, cookie)
        used = "cookie"
    elif password:
        raise PermanentError(
            "control.password is set, but this tor takes none; add the line that `lntor torrc` prints, or unset it"
        )
    else:
        raise PermanentError(
            "this tor asks for a password; set control.password_file, or CookieAuthentication 1 in torrc"
        )
    return used, str(offered.tor_version).split(" ", 1)[0]


@contextlib.contextmanager
def _explained(address: str, timeout_s: float) -> Iterator[None]:
    """Convert errors while connecting to our own, with a remedy."""
    try:
        yield
    except stem.connection.IncorrectPassword as error:
        raise PermanentError(
            "tor refuses the control password; make control.password_file agree with torrc's HashedControlPassword"
        ) from error
    except stem.connection.UnreadableCookieFile as error:
        raise PermanentError(
            f"the control cookie {error.cookie_path} can't be read; let this user read it (Debian: add it to the group "
            "debian-tor), or use a password"
        ) from error
    except WRONG_COOKIE as error:
        raise PermanentError(
            f"{error.cookie_path} is not the cookie of this tor; name the right one in control.cookie_file"
        ) from error
    except PermissionError as error:
        raise PermanentError(
            f"{address}: permission denied; let this user reach the control socket (Debian: the group debian-tor)"
        ) from error
    except TimeoutError as error:
        raise TransientError(f"{address}: no connection within {timeout_s:g} s") from error
    except OSError as error:
        raise TransientError(
            f"{address}: {error.strerror or error}; is tor running, with this control address?"
        ) from error
    except (stem.connection.AuthenticationFailure, stem.ControllerError) as error:
        raise TransientError(
            f"{address}: no control connection within {timeout_s:g} s, or one that broke: {error}; "
            "tor hangs, is starting, or something else listens there"
        ) from error
