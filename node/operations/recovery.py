"""`lnnode words` and `lnnode recover`: show the recovery words, and restore a node from them."""

import inspect
import json
import os
import shlex
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from node.access.command_client import CommandClient
from node.config.default_files import find_node_configs
from node.config.loading import load_backend
from node.errors import Invalid, Refused
from node.inputs.text import printable
from node.operations import setup_commands as launch
from node.operations.daily import CONNECT_ANSWER_S, Yes, confirm_spending
from node.operations.database import become_owner
from node.operations.node_options import declare
from node.operations.wallet_upkeep import POLL_S, follow_rescan, for_core
from node.schema.backup import RecoveryProgress

PEER_STORAGE_S = 10.0  # a peer sends it right after init
NOT_FOR_RECOVERY = ("seed", "builtin_wallet")  # options of `init`

FromWords = Annotated[
    bool, typer.Option("--words", help="Ask for the recovery words, or read them from standard input.")
]
WordsFile = Annotated[Path | None, typer.Option(help="Read the recovery words from this file.")]
Config = Annotated[Path | None, typer.Argument(help="The node's configuration. By default, this host's.")]


def register(app: typer.Typer) -> None:
    *own, _ = inspect.signature(recover).parameters.values()
    declare(recover, [*own, *_setup_options()])
    for command in (words, export_keys, recover):
        app.command(rich_help_panel="Backup and recovery")(command)


def _setup_options() -> list[inspect.Parameter]:
    return [each for each in launch.init_options() if each.name not in NOT_FOR_RECOVERY]


def words(
    config: Config = None,
    out: Annotated[
        Path | None, typer.Option(help="Write them to this new file, with mode 0600, instead.")
    ] = None,
    yes: Yes = False,
) -> None:
    """Show the 24 recovery words of this host's seed. They restore the node key, channel keys and built-in wallet."""
    from node.crypto.mnemonic import words_of  # noqa: PLC0415 - a frontend never needs it
    from node.install import seed  # noqa: PLC0415 - as above
    from node.install import words as screen  # noqa: PLC0415 - as above

    settings = load_backend(config or next(iter(find_node_configs()), None))
    secret = seed.read(settings.directory / seed.FILE)
    if out is not None:
        _write_secret(out, " ".join(words_of(secret)))
        typer.echo(f"wrote {out}. {screen.WARNING}")
    elif screen.is_terminal():
        confirm_spending("Show the words that control all funds of this node?", yes=yes)
        screen.show(secret, settings.wallet.birthday_height)
    else:
        raise Refused(
            "recovery words are shown only at a terminal, so that no log gets them; or use --out FILE"
        )
    if settings.bitcoind.wallet:
        typer.echo(
            f"They do not cover coins in bitcoind's wallet {settings.bitcoind.wallet!r}; see `lnnode wallet`."
        )


def export_keys(
    out: Annotated[Path, typer.Argument(help="New file to write, with mode 0600.")],
    config: Config = None,
    from_words: FromWords = False,
    words_file: WordsFile = None,
    network: Annotated[str, typer.Option(help="Bitcoin network. By default, the configuration's.")] = "",
) -> None:
    """Write the built-in wallet's private descriptors for `bitcoin-cli importdescriptors`. The node need not run."""
    from node.bitcoin.addresses import PREFIXES  # noqa: PLC0415 - a frontend never needs it
    from node.install import seed  # noqa: PLC0415 - as above
    from node.install.words import read_seed  # noqa: PLC0415 - as above
    from node.wallet.keys import Keychain  # noqa: PLC0415 - as above

    config = config or next(iter(find_node_configs()), None)
    network = network or (load_backend(config).network if config else "")
    if network not in PREFIXES:
        raise Invalid(f"--network: {network!r:.40} is not a network; use one of {', '.join(PREFIXES)}")
    has_words = from_words or words_file is not None
    secret = read_seed(words_file) if has_words else seed.read(load_backend(config).directory / seed.FILE)
    found = Keychain(secret, network).descriptors(private=True)
    _write_secret(out, json.dumps([for_core(each.text, is_change=each.is_change) for each in found]))
    typer.echo(
        f"wrote {out}; whoever has it can spend the wallet's coins. Import it into a blank wallet with:"
    )
    typer.echo(f"  bitcoin-cli -rpcwallet=NAME -stdin importdescriptors < {shlex.quote(str(out))}")


def _write_secret(path: Path, text: str) -> None:
    with open(path, "x", encoding="ascii", opener=partial(os.open, mode=0o600)) as file:
        file.write(text + "\n")


def recover(
    config: Config = None,
    backup: Annotated[Path | None, typer.Argument(help="A static channel backup to import.")] = None,
    peer: Annotated[
        list[str] | None,
        typer.Option(
            help="NODE_ID@HOST:PORT of a peer that may hold our backup in peer storage. Repeatable."
        ),
    ] = None,
    *,
    from_words: FromWords = False,
    words_file: WordsFile = None,
    backup_file: Annotated[
        Path | None,
        typer.Option(
            "--backup", help="The static channel backup, or a directory with those that a frontend kept."
        ),
    ] = None,
    birthday: Annotated[
        int | None,
        typer.Option(
            min=0, help="Block height to rescan from. By default, the earliest that can hold coins."
        ),
    ] = None,
    **setup: Any,
) -> None:
    """Recover a node from its words and static channel backup, and show the progress. Safe to repeat.

    With words, on a host without a configuration, it sets the node up as `init` does, and takes the same options.
    Without --backup, it then uses the backups that this host's frontends have kept.
    """
    if backup and backup_file:
        raise Invalid("--backup: a backup is named already; give one at a time")
    backup = backup or backup_file
    directory = setup.get("directory")
    here = [directory.expanduser() / "backend.yaml"] if directory else find_node_configs()
    found = config or next((each for each in here if each.exists()), None)
    has_words = from_words or words_file is not None
    if has_words and birthday is None and found is not None:
        birthday = _earlier_birthday(found)
    backups = _backups(backup, directory, has_words=has_words)
    follow = partial(_follow, backups=backups, peers=peer or (), birthday=birthday)
    if has_words and config is None and (found is None or load_backend(found).cluster.is_managed):
        _set_up(_read_seed_and_backups(words_file, backups), birthday, follow, setup)
        return
    if found is None:
        raise Refused(
            "this host has no configuration in /etc/lnnode or ~/.lnnode; name the node's file, or restore the "
            "node here with --words"
        )
    _refuse_setup(setup, found)
    if not has_words or _put_back(found, *_read_seed_and_backups(words_file, backups), birthday):
        follow(found)


def _backups(named: Path | None, directory: Path | None, *, has_words: bool) -> list[Path]:
    from node.install import frontend_backups  # noqa: PLC0415 - a frontend never needs it

    if named is None:
        return frontend_backups.of_this_host(directory) if has_words else []
    if not named.is_dir():
        return [named]
    if not (found := frontend_backups.below(named)):
        raise Invalid(
            f"--backup: {named} holds no channels-*.backup; name a file, or a copy of a frontend's "
            "/var/lib/lnnode-frontend/NAME/cluster/backups"
        )
    return found


def _refuse_setup(setup: dict[str, Any], config: Path) -> None:
    # the first finds the node, and the environment may set the others for other commands
    ignored = ("directory", "database", "bitcoind_password", "fallback_password")
    if given := [
        each.name
        for each in _setup_options()
        if each.name not in ignored and setup.get(each.name) not in (each.default, None, [])
    ]:
        raise Invalid(
            f"{', '.join(given)}: only for setting a node up from --words, and {config} exists; edit that"
        )


def _read_seed_and_backups(words_file: Path | None, backups: Sequence[Path]) -> tuple[bytes, bytes]:
    """Read the seed, and merge the backups that it decrypts, before anything is written."""
    from node.backend.store.identity import backup_secret  # noqa: PLC0415 - a frontend never needs it
    from node.crypto.derivation import node_secret  # noqa: PLC0415 - as above
    from node.crypto.keys import public_key  # noqa: PLC0415 - as above
    from node.install.frontend_backups import merge  # noqa: PLC0415 - as above
    from node.install.words import read_seed  # noqa: PLC0415 - as above

    for each in backups:
        each.stat()  # a mistyped path is reported before 24 words are typed
    seed = read_seed(words_file)
    typer.echo(f"the words are those of node {public_key(node_secret(seed)).hex()}")
    return seed, merge(backup_secret(seed), backups) if backups else b""


def _set_up(
    secrets: tuple[bytes, bytes], birthday: int | None, follow: Callable[[Path], None], setup: dict[str, Any]
) -> None:
    from node.install.init import RestoreSource  # noqa: PLC0415 - loads much

    seed, sealed = secrets
    launch.init(**setup, restore=RestoreSource(seed, birthday, sealed, follow))


def _put_back(config: Path, secret: bytes, sealed: bytes, birthday: int | None) -> bool:
    """Restore seed and backup for a configuration that was written by hand. Returns whether the node runs."""
    from node.backend.store.identity import write_durably  # noqa: PLC0415 - a frontend never needs it
    from node.install import seed  # noqa: PLC0415 - as above
    from node.runtime.http.api_client import BackendUnreachable  # noqa: PLC0415 - as above

    settings, node = load_backend(config), CommandClient.at("", config=config)
    seed.plan(settings, secret)
    if not (path := settings.directory / seed.FILE).exists():
        settings.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        become_owner(settings.directory)
        write_durably(path, secret.hex().encode() + b"\n")
        typer.echo(f"wrote {path}")
    try:
        node.getinfo()
    except BackendUnreachable:
        if sealed:
            become_owner(settings.directory)
            seed.place_backup(settings, sealed)
        option = ""
        if birthday not in (None, settings.wallet.birthday_height):
            option = f", and with --birthday {birthday}"
            typer.echo(f"Set `wallet: {{birthday_height: {birthday}}}` in {config}.")
        typer.echo(f"Start the node, then repeat this command without the words{option}.")
        return False
    return True


def _follow(config: Path, *, backups: Sequence[Path], peers: Sequence[str], birthday: int | None) -> None:
    node = CommandClient.at("", config=config)
    status = node.walletstatus()
    if birthday is not None and (status["birthday_height"] is None or birthday < status["birthday_height"]):
        node.rescan(from_height=birthday)
    channels = _import_all(node, backups)
    failures = _connect(node, peers)
    for _ in range(int(PEER_STORAGE_S / POLL_S) if len(failures) < len(peers) else 0):
        if channels := node.recover():
            break
        time.sleep(POLL_S)
    if status["kind"] == "builtin":
        follow_rescan(node)
        channels = node.recover()
    for channel in channels:
        typer.echo(f"{channel['channel_id']}  with {channel['node_id']}: {channel['state']}")
    done, seen = sum(channel["state"] == "done" for channel in channels), node.wallet()
    name = "built in" if status["kind"] == "builtin" else repr(status["name"])
    sat = seen["confirmed_sat"] + seen["unconfirmed_sat"]
    # A channel leaves the list once its close is buried.
    progress = (
        f"{len(channels)} channels lost, {done} of them done" if channels else "no channel is left to recover"
    )
    typer.echo(f"{progress}; the wallet is {name}, and has {sat:,} sat")
    if done < len(channels):
        typer.echo("Keep the node running, and repeat `lnnode recover` until every channel is done.")
    elif not channels and not node.channels():
        closed = len(node.channeldetails(closed=True))
        typer.echo(
            f"The recovery is finished: all {closed} channels that the node knows of are closed and resolved."
            if closed
            else "If the node had channels, name their backup with --backup, or a former peer with --peer."
        )
    if failures:
        raise Refused("; ".join(failures))


def _import_all(node: CommandClient, backups: Sequence[Path]) -> list[RecoveryProgress]:
    """The channels that are being recovered. Of several backups, one that can be read is enough."""
    failures = []
    for each in backups:
        try:
            _import(node, each)
        except Refused as error:
            failures.append((each, error))
    if backups and len(failures) == len(backups):
        raise failures[0][1]
    for path, failure in failures:
        typer.echo(printable(f"warning: {path} was not imported: {failure}"))
    return node.recover()


def _import(node: CommandClient, backup: Path) -> None:
    try:
        node.recover(source=str(backup.absolute()))
    except Refused:
        if not backup.is_file():
            raise
        # the backend's user, or its unit, may not see the file
        node.restorebackup(backups=[backup.read_bytes().hex()])


def _connect(node: CommandClient, peers: Sequence[str]) -> list[str]:
    """Connect to the peers, and return the errors. One that answers is enough."""
    failures = []
    for each in peers:
        try:
            node.within(CONNECT_ANSWER_S).connect(node_id=each)
        except Refused as error:
            failures.append(printable(f"--peer {each}: {error}"))
    return failures


def _earlier_birthday(config: Path) -> int | None:
    from node.install import seed  # noqa: PLC0415 - a frontend never needs it

    settings = load_backend(config)
    if (earliest := seed.earlier_birthday(settings)) is not None:
        configured = settings.wallet.birthday_height
        field, remedy = (
            "birthday_height",
            f"if {configured} is right for these words, give --birthday {configured}",
        )
        if configured is None:
            field, remedy = "birthday_s", "give --birthday HEIGHT to start later"
        typer.echo(
            f"wallet.{field} in {config} may be another seed's, so the rescan starts at block {earliest}; {remedy}"
        )
    return earliest
