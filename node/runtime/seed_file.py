"""The seed's file: 32 bytes in hex, or encrypted by a passphrase or by a key that systemd holds as a credential.

An encrypted file is one JSON object. Its key is scrypt of the passphrase, and its cipher that of `crypto.sealing`.
"""

import getpass
import hashlib
import os
import secrets
import subprocess
import sys
import unicodedata
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.crypto.sealing import seal, unseal
from node.errors import Refused
from node.inputs.files import read_secret, read_text

SEED_SIZE = 32
CREDENTIAL = "lnnode-seed-key"
CREDENTIAL_FILE = Path("/etc/lnnode/seed-key.cred")  # encrypted by `systemd-creds`
UNLOCKED_FILE = Path("/run/lnnode-seed/passphrase")  # in memory, from `lnnode seed unlock` until a reboot
PASSPHRASE_VARIABLE = "LNNODE_SEED_PASSPHRASE_FILE"  # noqa: S105 - its name
PASSPHRASE_LOG_N = 17  # scrypt with 128 MiB
KEY_LOG_N = 4  # a random key cannot be guessed anyway
MAX_LOG_N = 20
SCRYPT_R = 8
UNREADABLE = "the seed must be there, and this user must be able to read it"

Method = Literal["passphrase", "systemd"]
Hex = Annotated[str, Meta(pattern=r"^([0-9a-f]{2})+\Z")]

_held: dict[Path, bytes] = {}


class EncryptedSeed(Struct, frozen=True):
    """`node_id` is public. It lets `lnnode doctor` check the database without the passphrase."""

    format: Literal["lnseed1"]
    method: Method
    node_id: Hex
    log_n: Annotated[int, Meta(ge=1, le=MAX_LOG_N)]
    salt: Hex
    sealed: Hex

    def opened(self, passphrase: str) -> bytes | None:
        """None for a wrong passphrase, or a file that was changed."""
        seed = unseal(_key(passphrase, bytes.fromhex(self.salt), self.log_n), bytes.fromhex(self.sealed))
        return seed if seed and node_id_of(seed).hex() == self.node_id else None


def node_id_of(seed: bytes) -> bytes:
    return public_key(node_secret(seed))


def plain(seed: bytes) -> bytes:
    return seed.hex().encode() + b"\n"


def encrypted(seed: bytes, method: Method, passphrase: str) -> bytes:
    salt, log_n = secrets.token_bytes(16), PASSPHRASE_LOG_N if method == "passphrase" else KEY_LOG_N
    sealed = seal(_key(passphrase, salt, log_n), seed)
    file = EncryptedSeed("lnseed1", method, node_id_of(seed).hex(), log_n, salt.hex(), sealed.hex())
    return msgspec.json.encode(file) + b"\n"


def _key(passphrase: str, salt: bytes, log_n: int) -> bytes:
    """Derive the key. The passphrase is normalized, since keyboards compose accents differently and files add
    whitespace.
    """
    text = unicodedata.normalize("NFKD", passphrase.strip()).encode(errors="surrogateescape")
    room = 128 * SCRYPT_R * (2**log_n + 4)
    return hashlib.scrypt(text, salt=salt, n=2**log_n, r=SCRYPT_R, p=1, maxmem=room, dklen=32)


def parse(path: Path, remedy: str = UNREADABLE) -> bytes | EncryptedSeed:
    """Raises Refused, which shows nothing of the file."""
    text = read_secret(path, remedy)
    if text.startswith("{"):
        try:
            return msgspec.json.decode(text, type=EncryptedSeed)
        except (msgspec.MsgspecError, RecursionError):
            raise Refused(
                f"{path}: is a damaged encrypted seed, or a later release's; restore it from your backup"
            ) from None
    try:
        seed = bytes.fromhex(text)
    except ValueError:
        seed = b""
    if len(seed) != SEED_SIZE:
        raise Refused(f"{path}: holds no seed of {SEED_SIZE} bytes in hex; restore it from your backup")
    return seed


def read_node_id(path: Path) -> bytes:
    """It needs no passphrase. Raises Refused."""
    found = parse(path)
    return node_id_of(found) if isinstance(found, bytes) else bytes.fromhex(found.node_id)


def read(path: Path, remedy: str = UNREADABLE) -> bytes:
    """The seed. For a passphrase that it finds nowhere, it asks at a terminal. Raises Refused."""
    found = parse(path, remedy)
    if isinstance(found, bytes):
        return found
    if (held := _held.get(path)) and node_id_of(held).hex() == found.node_id:
        return held
    source, passphrase = _passphrase(path, found.method)
    if (seed := found.opened(passphrase)) is None:
        raise Refused(
            f"{path}: {source} does not open it; if that is lost, move the file away and run `lnnode recover --words`"
        )
    return seed


def hold(path: Path) -> None:
    """Cache the seed at startup, so that a standby takes over unattended even if the file is encrypted later.
    Raises Refused.
    """
    if os.path.exists(path):  # noqa: PTH110 - Path raises for a closed directory
        _held[path] = read(path)


def _passphrase(path: Path, method: Method) -> tuple[str, str]:
    """The passphrase's source, for errors, and the passphrase."""
    if named := os.environ.get(PASSPHRASE_VARIABLE):
        return f"the passphrase in {named}", read_text(Path(named), f"correct {PASSPHRASE_VARIABLE}")
    directory = os.environ.get("CREDENTIALS_DIRECTORY")
    if directory and os.access(given := Path(directory, CREDENTIAL), os.R_OK):
        return f"the credential {CREDENTIAL}", read_text(given)
    if method == "systemd":
        if os.geteuid():
            raise Refused(
                f"{path}: is encrypted by the systemd credential {CREDENTIAL}; run this as root. If a unit runs it, "
                "`lnnode seed encrypt --systemd` gives the unit that credential"
            )
        return str(CREDENTIAL_FILE), systemd_creds("decrypt", str(CREDENTIAL_FILE), "-")
    if sys.stdin is None or not sys.stdin.isatty():
        raise Refused(
            f"{path}: is encrypted by a passphrase; run this at a terminal, or name a file that holds it in "
            f"{PASSPHRASE_VARIABLE}. For the backend's unit, run `lnnode seed unlock`"
        )
    return "this passphrase", ask("Passphrase of the seed: ")


def ask(prompt: str) -> str:
    """Raises Refused."""
    try:
        return getpass.getpass(prompt)
    except EOFError:
        raise Refused("no passphrase was given") from None


def systemd_creds(verb: str, source: str, target: str, given: str = "") -> str:
    """Raises Refused."""
    argv = ["systemd-creds", verb, f"--name={CREDENTIAL}", source, target]
    try:
        done = subprocess.run(argv, input=given, check=False, capture_output=True, text=True)  # noqa: S603 - our own words
    except OSError as error:
        raise Refused(f"systemd-creds: {error.strerror}; it needs systemd 250 or later") from error
    if done.returncode:
        raise Refused(
            f"systemd-creds {verb}: {done.stderr.strip()[-300:]}; a credential opens only on the host that made it"
        )
    return done.stdout
