"""Without a backend, `alarms` and `doctor` name the host's fault, and advise a restore only for a damaged database."""

import os
import socket
import sqlite3
import subprocess
from contextlib import closing, suppress

import pytest
from missing import missing
from ports import free_port
from typer.testing import CliRunner

from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.cli import app
from node.errors import Refused


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr("node.doctor.backend.CHAIN_TIMEOUT_S", 0.1)
    monkeypatch.setattr("node.doctor.database.ANSWER_S", 0.2)


@pytest.fixture
def disk(tmp_path):
    (place := tmp_path / "disk").mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", place]
    if os.getuid() != 0 or subprocess.run(mount, check=False, capture_output=True).returncode:
        missing("a small disk: only root can mount one")
    SqliteStore(place / DATABASE).close()
    yield place
    subprocess.run(["umount", place], check=True)


def said(tmp_path, data_dir, more: str = "") -> tuple[str, str]:
    """By `alarms` and by `doctor`."""
    file = tmp_path / "backend.yaml"
    bitcoind = f"{{url: 'http://127.0.0.1:{free_port()}', user: a, password: b}}"
    file.write_text(f"data_dir: {data_dir}\nbitcoind: {bitcoind}\n{more}")
    run = CliRunner().invoke
    return run(app, ["alarms", "--config", str(file)]).output, run(
        app, ["doctor", str(file), "--quiet"]
    ).output


@pytest.mark.parametrize(("fault", "code"), [("full", "disk_full"), ("read-only", "disk_read_only")])
def test_a_disk_fault_hides_that_the_database_cannot_be_opened(tmp_path, disk, fault, code):
    if fault == "full":
        with suppress(OSError):
            (disk / "ballast").write_bytes(bytes(8 << 20))
    else:
        subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
    alarms, doctor = said(tmp_path, disk)
    assert (alarms.count("["), f"[{code}]" in alarms) == (1, True)
    assert f"BAD   disk: the disk of {disk} is {fault}" in doctor
    assert "database:" not in doctor
    with pytest.raises(Refused, match=f"(?i){fault}") as refused:
        SqliteStore(disk / DATABASE)
    assert "damaged" not in str(refused.value)


def test_a_disk_that_is_filling_is_a_warning(tmp_path, disk):
    (disk / "ballast").write_bytes(bytes(os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize - 400_000))
    assert f"WARN  disk: the disk of {disk} is nearly full" in said(tmp_path, disk)[1]


def test_a_restore_is_advised_only_on_proof_of_damage(tmp_path):
    assert "restore your backup" not in "".join(said(tmp_path, tmp_path))
    with closing(sqlite3.connect(tmp_path / DATABASE)) as db:
        db.execute("CREATE TABLE other (a)")
    assert "restore your backup" not in "".join(said(tmp_path, tmp_path))
    (tmp_path / DATABASE).write_bytes(b"no database" * 1_000)
    assert all("restore your backup" in text for text in said(tmp_path, tmp_path))


def test_a_database_server_that_is_frozen_is_named(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"postgresql://lnnode@127.0.0.1:{silent.getsockname()[1]}/lnnode"
        alarms, doctor = said(tmp_path, tmp_path, f"database: {url}")
    assert "[database_unavailable]" in alarms
    assert "BAD   database: the database does not answer" in doctor
