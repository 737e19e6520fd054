"""Lets root act for a while as the user that owns a backend's data directory."""

import os
import pwd
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager, suppress
from pathlib import Path

from node.errors import Refused


@contextmanager
def as_owner(directory: Path) -> Iterator[None]:
    """Files that are made in the block are that user's, and programs run with no more than that user's rights.

    Raises Refused.
    """
    try:
        owner = directory.stat()
    except OSError as error:
        raise Refused(f"data_dir: {directory}: {error.strerror}; run this on the backend's host") from error
    if os.geteuid() or not owner.st_uid:
        yield
        return
    if sys.platform != "linux":
        raise Refused(f"{directory} is another user's; run this as that user")
    groups, gids, environment = os.getgroups(), os.getresgid(), dict(os.environ)
    own_groups = [owner.st_gid]
    with suppress(KeyError):  # libpq and ssh look for their files in the home directory
        user = pwd.getpwuid(owner.st_uid)
        own_groups = os.getgrouplist(user.pw_name, owner.st_gid)
        os.environ.update(HOME=user.pw_dir, USER=user.pw_name)
    with chdir("/" if directory.is_absolute() else "."):
        os.setgroups(own_groups)
        os.setresgid(owner.st_gid, owner.st_gid, owner.st_gid)
        os.setresuid(owner.st_uid, owner.st_uid, 0)  # a program that we start loses the saved id
        try:
            yield
        finally:
            os.setresuid(0, 0, 0)
            os.setresgid(*gids)
            os.setgroups(groups)
            os.environ.clear()
            os.environ.update(environment)


def operator_name() -> str:
    """USER@HOST of whoever runs this command, also through sudo."""
    user = str(os.getuid())
    with suppress(KeyError):
        user = pwd.getpwuid(os.getuid()).pw_name
    return f"{os.environ.get('SUDO_USER') or user}@{os.uname().nodename}"
