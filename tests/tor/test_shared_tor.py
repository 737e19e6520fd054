"""Nothing that lntor sends ends a tor, or changes its other services. This tor has no network."""

import os
import tempfile
from contextlib import nullcontext
from pathlib import Path

import pytest
from onion import require_tor

from tor import keyfile, service
from tor.config import OnionServiceConfig
from tor.control import ControlConnection
from tor.daemon import TorDaemon
from tor.errors import PermanentError
from tor.torrc import hashed_password

pytestmark = pytest.mark.tor
PORTS = ("9735 127.0.0.1:1",)


@pytest.fixture(scope="module")
def tor():
    require_tor()
    with tempfile.TemporaryDirectory() as place:
        daemon = TorDaemon("shared", Path(place), ["DisableNetwork 1", "TestingTorNetwork 0"], nullcontext)
        daemon.start()
        yield daemon
        daemon.stop()


@pytest.mark.parametrize(
    "name", ["café", 'a "b" #c', "it's\\", "two\nlines", os.fsdecode(b"\xff")], ids=ascii
)
def test_another_service_is_kept_whatever_its_directory_is_called(tor, name):
    other = [("HiddenServiceDir", f"{tor.directory}/{name}"), ("HiddenServicePort", '80 unix:"/run/a b"')]
    ours = OnionServiceConfig(directory=f"{tor.directory}/ours")
    with tor.control() as control:
        control.set_conf(other)
        assert service.apply(control, ours, PORTS, replaces=False)
        service.remove_service(control, ours)
        assert control.get_conf("HiddenServiceOptions") == other
    assert keyfile.address_in(tor.directory / name)


@pytest.mark.parametrize("name", ["missing/ours", "read-only", "dangling"])
def test_a_directory_that_tor_could_not_fill_is_refused_first(tor, name, tmp_path):
    (tmp_path / "read-only").mkdir(0o500)
    (tmp_path / "dangling").symlink_to("missing/ours")
    with tor.control() as control:
        with pytest.raises(PermanentError, match=name):
            service.apply(control, OnionServiceConfig(directory=str(tmp_path / name)), PORTS, replaces=False)
        assert control.get_info("version")


@pytest.mark.parametrize("password", ["a\\nb\\", 'a\\"b', "clé d'or"])
def test_any_password_is_accepted(tor, password):
    with tor.control() as control:
        control.set_conf([("HashedControlPassword", hashed_password(password))])
        with ControlConnection(control.address, password=password) as second:
            assert second.method == "password"
        control.set_conf([("HashedControlPassword", None)])
