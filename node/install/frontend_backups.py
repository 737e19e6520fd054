"""For `lnnode recover`: the static channel backups that frontends have kept, found and merged."""

from collections.abc import Sequence
from pathlib import Path

import typer

from node.backend.recovery.static_backups import read_backup
from node.channel.static_backup import ChannelBackup, StaticBackup, merged, pack, unpack
from node.errors import Invalid, MalformedMessage
from node.inputs.text import printable
from node.install.enrolment import CLUSTER, frontends_of
from node.install.host import InstallHost
from node.membership import backups
from node.wire.ids import ChannelId


def below(directory: Path) -> list[Path]:
    """The backups below a directory. Only regular files count, since a frontend wrote them."""
    found = directory.rglob(backups.PATTERN)
    return sorted(each for each in found if each.is_file() and not each.is_symlink())


def of_this_host(directory: Path | None) -> list[Path]:
    services = frontends_of(InstallHost(directory))
    return [path for each in services for path in below(each.directory / CLUSTER / backups.DIRECTORY)]


def merge(secret: bytes, paths: Sequence[Path]) -> bytes:
    """One backup with every channel that any of them names. Raises Invalid."""
    opened: dict[Path, StaticBackup] = {}
    for path in paths:
        try:
            opened[path] = unpack(secret, read_backup(path))
        except MalformedMessage as error:
            if len(paths) == 1:
                raise Invalid(f"{path}: {error}; check that words and backup are of one node") from error
            typer.echo(printable(f"warning: skipping {path}: {error}"))
        else:
            typer.echo(printable(f"{path} names {len(opened[path].channels)} channels"))
    if not opened:
        raise Invalid(
            f"none of {len(paths)} backups can be read; check that words and backups are of one node"
        )
    channels: dict[ChannelId, ChannelBackup] = {}
    for backup in sorted(opened.values(), key=lambda each: each.height):
        for each in backup.channels:
            channels[each.channel_id] = merged(channels.get(each.channel_id, each), each)
    return pack(secret, min(each.height for each in opened.values()), list(channels.values()))
