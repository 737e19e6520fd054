"""The tower's BOLT 8 keys. They identify it to its clients, and cannot spend."""

from collections.abc import Callable
from pathlib import Path

from node.crypto.hashes import hkdf
from node.errors import Refused
from node.inputs.files import read_secret
from node.runtime.private_files import write_private

KEY_FILE = "tower.key"
SIZE = 32


def load_secrets(directory: Path, entropy: Callable[[int], bytes] | None = None) -> tuple[bytes, bytes]:
    """Those of the own and the public port. With `entropy`, a missing file is created. Raises Refused."""
    path = directory / KEY_FILE
    if entropy is not None and not path.exists():
        write_private(path, entropy(SIZE).hex().encode() + b"\n")
    try:
        seed = bytes.fromhex(read_secret(path, "start the tower once, and run this as its user"))
    except ValueError:
        seed = b""
    if len(seed) != SIZE:
        raise Refused(f"{path}: holds no key of {SIZE} bytes in hex; restore it, or delete it for a new key")
    return hkdf(seed, b"own"), hkdf(seed, b"public")
