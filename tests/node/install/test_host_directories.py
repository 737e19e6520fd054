"""Root sets up directories below one that a service's user can write to."""

import os
import pwd

import pytest

from node.errors import Refused
from node.install.host import InstallHost

USER = pwd.getpwuid(os.geteuid()).pw_name


@pytest.fixture
def host(tmp_path):
    made = InstallHost(tmp_path)
    made.is_system = True
    return made


def test_a_symbolic_link_in_the_users_directory_gives_nothing_away(host, tmp_path):
    (other := tmp_path / "backend").mkdir()
    other.chmod(0o755)
    host.make_directory(tmp_path / "frontends", USER)
    (tmp_path / "frontends" / "f2").symlink_to(other)
    with pytest.raises(Refused, match="f2: is a symbolic link"):
        host.make_directory(tmp_path / "frontends" / "f2", USER)
    assert other.stat().st_mode & 0o777 == 0o755


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_roots_own_link_to_another_disk_is_followed(host, tmp_path):
    (disk := tmp_path / "disk").mkdir()
    (tmp_path / "state").symlink_to(disk)
    host.make_directory(tmp_path / "state", "nobody")
    assert (disk.owner(), disk.stat().st_mode & 0o777) == ("nobody", 0o700)
