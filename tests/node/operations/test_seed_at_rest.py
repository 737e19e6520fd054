"""`lnnode seed`: the seed encrypted by a passphrase or by a systemd credential."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from installed_host import Terminal, lnnode

from node.backend.store import identity
from node.errors import Refused
from node.install import service, units
from node.runtime import seed_file

SEED, PASSPHRASE = bytes(range(32)), "correct horse é"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="a unit's files are root's")


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setattr(seed_file, "PASSPHRASE_LOG_N", 4)
    (tmp_path / "seed").write_text(SEED.hex())
    (tmp_path / "passphrase").write_text(f"{PASSPHRASE}\n")
    (tmp_path / "backend.yaml").write_text(
        json.dumps({"data_dir": str(tmp_path), "bitcoind": {"user": "rpc"}})
    )
    return tmp_path / "backend.yaml"


@pytest.fixture
def host_key():
    """systemd refuses one on a RAM disk, where `tmp_path` may be."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        yield Path(directory) / "host-key"


@pytest.fixture
def drop_in(config, host_key, tmp_path, monkeypatch):
    """The configuration is the system's, and has a unit."""
    monkeypatch.setattr(units, "CONFIG_DIR", tmp_path)
    monkeypatch.setattr(service, "UNIT_DIRECTORY", tmp_path)
    monkeypatch.setattr(service, "SYSTEMD_RUNS", tmp_path / "none")
    monkeypatch.setattr(seed_file, "CREDENTIAL_FILE", tmp_path / "seed-key.cred")
    monkeypatch.setattr(seed_file, "UNLOCKED_FILE", tmp_path / "run" / "passphrase")
    monkeypatch.setenv("SYSTEMD_CREDENTIAL_SECRET", str(host_key))
    (tmp_path / "lnnode-backend.service").touch()
    return tmp_path / "lnnode-backend.service.d" / "seed.conf"


def encrypt(config) -> str:
    return lnnode("seed", "encrypt", config, "--passphrase-file", config.parent / "passphrase", "--yes")


def loaded(directory) -> bytes:
    return identity.load_seed(directory, b"", first=False)


def test_an_encrypted_seed_opens_with_its_passphrase_alone(config, tmp_path, monkeypatch):
    node_id = identity.load_node_id(tmp_path)
    with (tmp_path / "seed").open("rb") as former:
        encrypt(config)
        assert not any(former.read()), "the old blocks are overwritten"
    assert SEED.hex() not in (tmp_path / "seed").read_text()
    assert ((tmp_path / "seed").stat().st_mode & 0o777, identity.load_node_id(tmp_path)) == (0o600, node_id)
    with pytest.raises(
        Refused, match=f"run this at a terminal, or name a file .* {seed_file.PASSPHRASE_VARIABLE}"
    ):
        loaded(tmp_path)

    monkeypatch.setenv(seed_file.PASSPHRASE_VARIABLE, str(tmp_path / "given"))
    (tmp_path / "given").write_text("wrong")
    with pytest.raises(Refused, match="does not open it"):
        lnnode("seed", "decrypt", config)
    (tmp_path / "given").write_text("correct horse e\u0301\r\n")
    assert loaded(tmp_path) == SEED
    assert node_id.hex() in lnnode("node-key", tmp_path / "key", config)
    lnnode("seed", "decrypt", config)
    assert (tmp_path / "seed").read_text() == SEED.hex() + "\n"


def test_a_running_standby_can_take_over_after_its_seed_was_encrypted(config, tmp_path):
    seed_file.hold(tmp_path / "seed")
    encrypt(config)
    assert loaded(tmp_path) == SEED


def test_a_hard_link_keeps_its_copy(config, tmp_path):
    (tmp_path / "copy").hardlink_to(tmp_path / "seed")
    encrypt(config)
    assert (tmp_path / "copy").read_text() == SEED.hex()


@pytest.mark.parametrize(
    "change", [{"log_n": 40}, {"sealed": "00"}, {"salt": "x"}, {"node_id": "02" * 33}, {"format": 2}]
)
def test_a_changed_file_is_refused(config, tmp_path, monkeypatch, change):
    encrypt(config)
    monkeypatch.setenv(seed_file.PASSPHRASE_VARIABLE, str(tmp_path / "passphrase"))
    (tmp_path / "seed").write_text(json.dumps(json.loads((tmp_path / "seed").read_text()) | change))
    with pytest.raises(Refused, match=r"damaged encrypted seed|does not open it"):
        loaded(tmp_path)


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (["--yes"], "either --systemd or --passphrase"),
        (["--systemd", "--yes"], "is for the backend that lnnode-backend.service runs"),
        (["--passphrase"], "recovery words.*pass --yes"),
        (["--passphrase", "--yes"], "there is no terminal"),
        (["--passphrase-file", os.devnull, "--yes"], "has 0 characters; use at least 10"),
    ],
)
def test_a_wrong_command_changes_nothing(config, tmp_path, flags, says):
    with pytest.raises(Refused, match=says):
        lnnode("seed", "encrypt", config, *flags)
    assert (tmp_path / "seed").read_text() == SEED.hex()


def test_a_terminal_is_asked_and_shows_no_passphrase(config, tmp_path):
    encrypt(config)
    with Terminal("seed", "decrypt", config) as terminal:
        terminal.answer("Passphrase of the seed: ", PASSPHRASE)
    assert (terminal.status, "horse" in terminal.shown, loaded(tmp_path)) == (0, False, SEED)


@needs_root
@pytest.mark.skipif(not shutil.which("systemd-creds"), reason="systemd is not installed")
def test_the_unit_gets_a_credential_that_opens_the_seed(config, drop_in, host_key, tmp_path, monkeypatch):
    for _ in range(2):
        lnnode("seed", "encrypt", config, "--systemd", "--yes")
    name, file = drop_in.read_text().partition("LoadCredentialEncrypted=")[2].strip().split(":")
    assert loaded(tmp_path) == SEED, "root needs no unit"

    (tmp_path / "credentials").mkdir()
    subprocess.run(
        ["systemd-creds", "decrypt", f"--name={name}", file, tmp_path / "credentials" / name], check=True
    )
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path / "credentials"))
    host_key.unlink()
    assert loaded(tmp_path) == SEED
    lnnode("seed", "decrypt", config)
    assert (drop_in.exists(), seed_file.CREDENTIAL_FILE.exists()) == (False, False)


@needs_root
def test_a_unit_waits_for_the_passphrase_after_a_reboot(config, drop_in, tmp_path):
    assert "waits for `lnnode seed unlock`" in encrypt(config)
    assert f"ConditionPathExists={seed_file.UNLOCKED_FILE}" in drop_in.read_text()
    assert seed_file.UNLOCKED_FILE.read_text() == PASSPHRASE
    seed_file.UNLOCKED_FILE.unlink()
    with pytest.raises(Refused, match="this passphrase does not open it"):
        lnnode("seed", "unlock", config, "--passphrase-file", config)
    assert not seed_file.UNLOCKED_FILE.exists()
