"""Backs up and restores an onion service's key files. Neither overwrites a different key."""

from pathlib import Path

from tor import keyfile
from tor.errors import PermanentError

FILES = (keyfile.SECRET_FILE, keyfile.PUBLIC_FILE, "hostname")


def back_up(directory: Path, backups: Path, address: str) -> Path:
    """Into a directory named after the address, which is returned."""
    target = backups / address
    _copy(directory, target)
    return target


def check_restorable(backup: Path, directory: Path) -> None:
    if keyfile.read_key(backup / keyfile.SECRET_FILE) is None:
        raise PermanentError(
            f"--restore: {backup}: has no {keyfile.SECRET_FILE}; name the directory of one address"
        )
    keyfile.check_directory(backup)
    _refuse_another(backup, directory)


def restore(backup: Path, directory: Path) -> list[Path]:
    """Returns the paths that Tor's user must own."""
    return [directory, *_copy(backup, directory)]


def _refuse_another(source: Path, target: Path) -> None:
    present = keyfile.read_key(target / keyfile.SECRET_FILE)
    if present not in (None, keyfile.read_key(source / keyfile.SECRET_FILE)):
        raise PermanentError(f"{target}: holds the key of another address; move it away first")


def _copy(source: Path, target: Path) -> list[Path]:
    _refuse_another(source, target)
    try:
        target.mkdir(mode=0o700, parents=True, exist_ok=True)
        files = {target / name: (source / name).read_bytes() for name in FILES if (source / name).exists()}
    except OSError as error:
        raise PermanentError(f"{error.filename}: {error.strerror}; the key was not copied") from error
    for path, data in files.items():
        keyfile.write_atomically(path, data, 0o600)
    return list(files)
