"""`lnnode seed`: encrypts, decrypts and unlocks this host's seed file."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from node.errors import Invalid, Refused
from node.inputs.files import read_text
from node.operations.daily import confirm_spending
from node.runtime import seed_file
from node.runtime.seed_file import EncryptedSeed, Method

if TYPE_CHECKING:
    from node.install.seed_storage import SeedStorage

MIN_PASSPHRASE = 10  # characters

Config = Annotated[Path | None, typer.Argument(help="The backend's configuration. Default: this host's.")]
PassphraseFile = Annotated[Path | None, typer.Option(help="Read the passphrase from this file.")]

app = typer.Typer(no_args_is_help=True, help="Encrypt this host's seed at rest.")


@app.command()
def encrypt(
    config: Config = None,
    *,
    systemd: Annotated[
        bool, typer.Option("--systemd", help="By a credential bound to this host. It starts unattended.")
    ] = False,
    passphrase: Annotated[
        bool, typer.Option("--passphrase", help="By a passphrase, which is needed after every reboot.")
    ] = False,
    passphrase_file: PassphraseFile = None,
    yes: Annotated[bool, typer.Option("--yes", help="The recovery words are written down.")] = False,
) -> None:
    """Encrypt the seed, or change its passphrase. The backend may be running."""
    if systemd == (passphrase or passphrase_file is not None):
        raise Invalid("give either --systemd or --passphrase")
    place = _place(config)
    if systemd and not place.has_unit:
        raise Refused(
            "--systemd: is for the backend that lnnode-backend.service runs, and needs root; use sudo, or --passphrase"
        )
    place.check_credentials_arrive()
    seed = seed_file.read(place.path)
    confirm_spending(
        "If the key is lost, only the recovery words (`lnnode words`) help. Do you have them?", yes=yes
    )
    method: Method = "systemd" if systemd else "passphrase"
    secret = place.credential() if systemd else _new_passphrase(passphrase_file)
    if place.has_unit and not systemd:
        place.keep_until_reboot(secret)
    place.replace(seed_file.encrypted(seed, method, secret), method)
    typer.echo(f"{place.path} is encrypted. Earlier copies of it are not, nor is the seed on other backends.")
    if not systemd:
        typer.echo(
            "After a reboot the backend waits for `lnnode seed unlock`."
            if place.has_unit
            else f"The backend asks for the passphrase, or reads the file that {seed_file.PASSPHRASE_VARIABLE} names."
        )


@app.command()
def decrypt(config: Config = None) -> None:
    """Store the seed unencrypted again."""
    place = _place(config)
    place.replace(seed_file.plain(seed_file.read(place.path)), None)
    typer.echo(f"{place.path} is not encrypted")


@app.command()
def unlock(config: Config = None, passphrase_file: PassphraseFile = None) -> None:
    """After a reboot: give the backend's unit the passphrase, and start it."""
    place = _place(config)
    found = seed_file.parse(place.path)
    if not isinstance(found, EncryptedSeed) or found.method != "passphrase":
        raise Refused(f"{place.path}: has no passphrase, so there is nothing to unlock")
    if not place.has_unit:
        raise Refused(
            "this is for the backend that lnnode-backend.service runs, and needs root; use sudo, or start it by hand"
        )
    secret = _read_passphrase(passphrase_file, "Passphrase of the seed: ")
    if found.opened(secret) is None:
        raise Refused(f"{place.path}: this passphrase does not open it; try again")
    place.keep_until_reboot(secret)
    place.set_unit("passphrase")
    place.start_unit()
    typer.echo("started lnnode-backend.service; it can restart by itself until the next reboot")


def _place(config: Path | None) -> "SeedStorage":
    from node.install.seed_storage import SeedStorage  # noqa: PLC0415 - a frontend never needs it

    return SeedStorage(config)


def _read_passphrase(file: Path | None, prompt: str) -> str:
    if file is None and not sys.stdin.isatty():
        raise Invalid("--passphrase-file: is missing, and there is no terminal to ask at; name a file")
    return (seed_file.ask(prompt) if file is None else read_text(file)).strip()


def _new_passphrase(file: Path | None) -> str:
    passphrase = _read_passphrase(file, "New passphrase: ")
    if len(passphrase) < MIN_PASSPHRASE:
        raise Invalid(f"the passphrase has {len(passphrase)} characters; use at least {MIN_PASSPHRASE}")
    if file is None and _read_passphrase(None, "Repeat it: ") != passphrase:
        raise Invalid("the two passphrases differ; nothing was changed")
    return passphrase
