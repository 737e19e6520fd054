"""`lnnode db migrate`: from SQLite to PostgreSQL and back."""

import os
from pathlib import Path
from typing import Annotated

import typer

from node.config.default_files import find_node_configs
from node.config.loading import load_backend
from node.config.model import BackendConfig
from node.errors import Refused
from node.runtime.runtime import SystemRuntime

SQLITE = "sqlite"
POSTGRES_SCHEMES = ("postgresql://", "postgres://")

app = typer.Typer(no_args_is_help=True, help="Manage the backend's database.")


@app.callback()
def _group() -> None:
    """With one command alone, typer would leave its name out."""


@app.command()
def migrate(
    config: Annotated[
        Path | None, typer.Argument(help="The backend's configuration. Default: this host's.")
    ] = None,
    to: Annotated[
        str,
        typer.Option(
            metavar="URL|sqlite", help="Where to move the node. Default: the configuration's `database`."
        ),
    ] = "",
) -> None:
    """Move a stopped node from SQLite to PostgreSQL, or back. If it is interrupted, run it again."""
    config = config or next(iter(find_node_configs()), None)
    settings = load_backend(config)
    url = _url(settings, to)
    from node.backend.store import transfer  # noqa: PLC0415 - of an extra

    become_owner(settings.directory)
    move = transfer.to_sqlite if to == SQLITE else transfer.to_postgres
    move(settings, url, typer.echo, SystemRuntime(lambda *_: None).entropy)
    file = config or "the configuration"
    if to == SQLITE:
        typer.echo(f"Done. Remove `database` from {file}, and start the backend without --standby.")
        return
    if not settings.cluster.is_managed:
        typer.echo("Before you add a standby, give this backend --standby too, so that it can wait its turn.")
    else:
        typer.echo("Once the node has a standby, this backend waits its turn as if it had --standby.")
    if settings.database:
        typer.echo("Done. Start the backend.")
    else:
        typer.echo(f"Done. Set `database` in {file} to that URL, and start the backend.")


def _url(settings: BackendConfig, to: str) -> str:
    """The URL of the PostgreSQL database, whether source or target. Errors never show it: it may hold a password."""
    if to in ("", SQLITE):
        if not settings.database:
            remedy = (
                "the node is on SQLite already" if to else "set it to the PostgreSQL URL, or give --to URL"
            )
            raise Refused(f"database: is not set; {remedy}")
        return settings.database
    if not to.startswith(POSTGRES_SCHEMES):
        raise Refused(f"--to: give {SQLITE}, or a URL such as postgresql://USER@HOST/DATABASE")
    if settings.database not in ("", to):
        raise Refused(
            "--to: `database` names another PostgreSQL database; move between two by way of --to sqlite"
        )
    return to


def become_owner(directory: Path) -> None:
    """As root, switch to the directory's owner, since the backend could not read files that root wrote."""
    try:
        owner = directory.stat()
    except OSError as error:
        raise Refused(f"data_dir: {directory}: {error.strerror}; run this on the backend's host") from error
    if os.geteuid() == 0 and owner.st_uid != 0:
        os.setgroups([])
        os.setgid(owner.st_gid)
        os.setuid(owner.st_uid)
