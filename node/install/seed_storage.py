"""A host's seed file, and the systemd drop-in that passes its encryption key to the backend."""

import os
import pwd
import secrets
from pathlib import Path

from node.config.default_files import find_node_configs
from node.config.loading import load_backend
from node.errors import Refused
from node.install import service, units
from node.install.host import InstallHost, run
from node.runtime import seed_file
from node.runtime.private_files import write_private
from node.runtime.seed_file import CREDENTIAL, EncryptedSeed, Method

UNIT = "lnnode-backend.service"
SEED_FILE = "seed"


class SeedStorage:
    """The seed file's location, and whether the system's backend unit uses it."""

    def __init__(self, config: Path | None) -> None:
        config = config or next(iter(find_node_configs()), None)
        self.path = load_backend(config).directory / SEED_FILE
        self._host = InstallHost()
        self._drop_in = service.UNIT_DIRECTORY / f"{UNIT}.d" / "seed.conf"
        is_systems = config is not None and config.absolute() == units.CONFIG_DIR / "backend.yaml"
        self.has_unit = is_systems and self._host.is_system and (service.UNIT_DIRECTORY / UNIT).exists()

    def check_credentials_arrive(self) -> None:
        """Raise Refused unless systemd can pass credentials. Many containers cannot, which would show only
        after a reboot.
        """
        if not (self.has_unit and service.SYSTEMD_RUNS.is_dir()):
            return
        options = (f"--property=User={units.BACKEND_USER}", f"--property=SetCredential={CREDENTIAL}:trial")
        script = f'cat "$$CREDENTIALS_DIRECTORY/{CREDENTIAL}"'
        try:
            run("systemd-run", "--quiet", "--pipe", "--wait", "--collect", *options, "/bin/sh", "-c", script)
        except Refused as error:
            raise Refused(
                f"systemd cannot pass a credential to a unit on this host ({error}), so the seed was left as it "
                "is; in a container, have `mount --make-rshared /` run at every boot"
            ) from error

    def credential(self) -> str:
        """The key that systemd holds. It is made anew only if the seed does not depend on it."""
        file, found = seed_file.CREDENTIAL_FILE, seed_file.parse(self.path)
        if not isinstance(found, EncryptedSeed) or found.method != "systemd":
            write_private(file, seed_file.systemd_creds("encrypt", "-", "-", secrets.token_hex(32)).encode())
        return seed_file.systemd_creds("decrypt", str(file), "-")

    def replace(self, data: bytes, method: Method | None) -> None:
        """If it is interrupted, the file is the old or the new one, and repeating the command finishes."""
        if self.path.is_symlink():
            raise Refused(f"{self.path}: is a symbolic link, whose target would stay as it is; use a file")
        with self._host.acting_as(_owner(self.path)):
            _replace_and_wipe(self.path, data)
        if self.has_unit:
            self.set_unit(method)

    def keep_until_reboot(self, passphrase: str) -> None:
        seed_file.UNLOCKED_FILE.parent.mkdir(mode=0o700, exist_ok=True)
        write_private(seed_file.UNLOCKED_FILE, passphrase.encode())

    def start_unit(self) -> None:
        run("systemctl", "start", UNIT)

    def set_unit(self, method: Method | None) -> None:
        """Write the unit's drop-in for this method, then remove the secrets that it no longer uses."""
        settings = {
            "systemd": f"[Service]\nLoadCredentialEncrypted={CREDENTIAL}:{seed_file.CREDENTIAL_FILE}\n",
            "passphrase": f"[Unit]\nConditionPathExists={seed_file.UNLOCKED_FILE}\n\n"
            f"[Service]\nLoadCredential={CREDENTIAL}:{seed_file.UNLOCKED_FILE}\n",
        }
        if method is None:
            self._drop_in.unlink(missing_ok=True)
        else:
            self._host.make_directory(self._drop_in.parent)
            self._host.write(self._drop_in, f"# From `lnnode seed encrypt`.\n{settings[method]}")
        if service.SYSTEMD_RUNS.is_dir():
            run("systemctl", "daemon-reload")
        if method != "systemd":
            seed_file.CREDENTIAL_FILE.unlink(missing_ok=True)
        if method != "passphrase":
            seed_file.UNLOCKED_FILE.unlink(missing_ok=True)


def _owner(path: Path) -> str:
    try:
        return pwd.getpwuid(path.stat().st_uid).pw_name
    except KeyError:
        raise Refused(f"{path}: its owner has no account here; run this as the backend's user") from None


def _replace_and_wipe(path: Path, data: bytes) -> None:
    """The old blocks are overwritten, unless another name still has them. Flash and snapshots may keep a copy."""
    try:
        old = path.open("r+b")
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; let this user write it") from error
    with old:
        write_private(path, data)
        if not (status := os.fstat(old.fileno())).st_nlink:
            old.write(bytes(status.st_size))
            old.flush()
            os.fsync(old.fileno())
