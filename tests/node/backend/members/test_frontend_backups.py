"""Frontends keep the static channel backup, and no leader can make them lose a channel."""

import asyncio
import shutil

import pytest
from joined_cluster import refusal
from waiting import until

from node.backend.api.member_alarms import member_alarms
from node.backend.store.identity import backup_secret
from node.channel.static_backup import ChannelBackup, StaticBackup, unpack
from node.crypto.keys import public_key
from node.errors import ErrorCode, Invalid
from node.install import frontend_backups
from node.membership import backups, joining
from node.membership.join_protocol import EncryptedBackup

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]

POINT = public_key(b"p" * 32)


async def add_channel(cluster, number: int) -> None:
    kept = ChannelBackup(
        number, POINT, "", bytes([number]) * 32, 0, 100_000, 0, 0, True, True, 144, POINT * 5
    )
    await cluster.leader.recovery.restore(StaticBackup(1, 1, (kept,)))


def secret_of(cluster) -> bytes:
    return backup_secret(bytes.fromhex((cluster.directory / "main" / "seed").read_text()))


def held(cluster, name: str) -> list[list[int]]:
    """The channels of each file."""
    try:
        found = [each.read_bytes() for each in frontend_backups.below(cluster.directory / name)]
    except FileNotFoundError:  # it was just replaced
        return []
    return sorted([each.key_index for each in unpack(secret_of(cluster), data).channels] for data in found)


async def test_every_frontend_gets_each_new_backup_and_cannot_read_it(cluster):
    await cluster.add_frontend("f1")
    await add_channel(cluster, 1)
    await until(lambda: held(cluster, "f1") == [[1]])
    await add_channel(cluster, 2)
    await cluster.add_frontend("f2")
    membership = cluster.leader.membership
    await until(lambda: all(membership.has_backup(membership.registry.rows[each]) for each in ("f1", "f2")))
    assert held(cluster, "f1") == held(cluster, "f2") == [[1, 2]]
    (path,) = frontend_backups.below(cluster.directory / "f1")
    assert POINT not in path.read_bytes()
    path.unlink()
    await until(lambda: held(cluster, "f1") == [[1, 2]])

    await cluster.join(await cluster.token("tor"), "tor")
    asking = asyncio.to_thread(joining.fetch_backup, cluster.directory / "tor", cluster.endpoint)
    assert (await refusal(asking)).error_code is ErrorCode.FORBIDDEN


async def test_a_leader_on_an_older_database_replaces_no_backup_and_recovery_merges_them(cluster):
    await cluster.add_frontend("f1")
    await cluster.stop(cluster.leader)
    main, snapshot = cluster.directory / "main", cluster.directory / "snapshot"
    shutil.copytree(main, snapshot)
    await cluster.start_backend()
    await add_channel(cluster, 1)
    await until(lambda: held(cluster, "f1") == [[1]])
    await cluster.stop(cluster.leader)
    shutil.rmtree(main)
    snapshot.rename(main)
    await cluster.start_backend()
    await add_channel(cluster, 2)
    await until(lambda: held(cluster, "f1") == [[1], [2]])

    (cluster.directory / "f1" / "backups" / "channels-0-0.backup").write_bytes(b"damaged")
    paths, secret = frontend_backups.below(cluster.directory / "f1"), secret_of(cluster)
    assert {each.key_index for each in unpack(secret, frontend_backups.merge(secret, paths)).channels} == {
        1,
        2,
    }
    with pytest.raises(Invalid, match="none of 3 backups"):
        frontend_backups.merge(backup_secret(bytes(32)), paths)


async def test_a_restarted_leader_offers_its_backup_and_a_frontend_that_cannot_keep_it_is_an_alarm(cluster):
    await add_channel(cluster, 1)
    await cluster.stop(cluster.leader)
    await cluster.start_backend()
    (cluster.directory / "f1").mkdir()
    (cluster.directory / "f1" / "backups").touch()
    await cluster.add_frontend("f1")
    registry = cluster.leader.membership.registry
    registry.keep(registry.rows["f1"]._replace(host="127.0.0.2"))
    await until(lambda: cluster.leader.membership.backup)
    cluster.runtime.shift_s = 61

    def alarms():
        return [text for text, _, _ in member_alarms(cluster.leader) if "static channel backup" in text]

    await until(lambda: len(alarms()) == 2)
    (cluster.directory / "f1" / "backups").unlink()
    await until(lambda: not alarms())
    assert held(cluster, "f1") == [[1]]


def test_the_number_of_files_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "MAX_KEPT", 3)
    for run in range(5):
        backups.keep_backup(tmp_path, EncryptedBackup(f"a{run}", f"b{run}", b"sealed"))
    assert (len(frontend_backups.below(tmp_path)), backups.has_backup(tmp_path, "a4")) == (3, True)
