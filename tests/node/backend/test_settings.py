"""The node's settings: stored, changed while it runs, and merged with the edits of its file."""

import pytest
from backend_bench import Bench
from msgspec.structs import replace
from road import Road
from waiting import until

from node.backend.store.tables import META
from node.channel import events as ev
from node.channel.static_backup import unpack
from node.config import changes, scope
from node.config.backup import ChannelBackupConfig
from node.config.bitcoind import BitcoindConfig
from node.config.model import FeeConfig
from node.config.scope import LIVE
from node.config.stored import (
    BY_COMMAND,
    MAX_HISTORY,
    RECORD,
    BackendFile,
    SettingsCodec,
    SettingsHistoryEntry,
    SettingsRecord,
)
from node.config.unusual_values import USUAL, warnings_for
from node.errors import ErrorCode, Invalid, Refused
from node.link.messages import REDIALS, DialPolicyChanged
from node.membership.installation import note_new_seed
from node.runtime import seed_file
from node.wire.addresses import encode_address
from node.wire.bolt7 import ChannelUpdate, NodeAnnouncement

BITCOIND = BitcoindConfig(user="rpc", password="secret")


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain, bitcoind=BITCOIND, alias="filed").start()
    yield made
    await made.drop()


async def restarted(bench, **changes):
    await bench.drop()
    bench.changes |= changes
    return (await bench.start()).backend.config


async def set_values(bench, values, **more):
    return await bench.backend.commands.setconfig(values=values, **more)


async def alarms(bench) -> str:
    return " ".join(each["text"] for each in await bench.backend.commands.alarms())


async def test_a_change_outlives_a_restart_with_the_same_file(bench):
    await set_values(bench, {"alias": "set", "fees.ppm": "7"})
    config = await restarted(bench)
    assert (config.alias, config.fees.ppm) == ("set", 7)
    seen = await bench.backend.commands.getconfig()
    assert (seen["overridden"], seen["history"][-1]["values"]) == (["alias"], {"alias": "set", "fees.ppm": 7})
    assert "differs" not in await alarms(bench)


async def test_only_a_node_from_init_begins_with_a_minimum_channel_size(bench, chain, tmp_path):
    assert bench.backend.config.admission.min_channel_sat == 10_000
    new = Bench(tmp_path / "new", chain, bitcoind=BITCOIND, alias="filed")
    new.directory.mkdir(exist_ok=True)
    (new.directory / "seed").write_bytes((bench.directory / "seed").read_bytes())
    (new.directory / "seed").chmod(0o600)
    note_new_seed(new.directory, seed_file.read(new.directory / "seed", ""))
    await new.start()
    try:
        assert (await restarted(new)).admission.min_channel_sat == 100_000
        assert "differs" not in await alarms(new)
        await new.backend.commands.setconfig(unset=["admission.min_channel_sat"])
        assert (await restarted(new)).admission.min_channel_sat == 10_000
    finally:
        await new.drop()


async def test_an_edit_of_the_file_is_a_change_too(bench):
    await set_values(bench, {"alias": "set", "fees.ppm": 7})
    config = await restarted(bench, alias="edited", fees=FeeConfig(base_msat=5))
    assert (config.alias, config.fees) == ("edited", FeeConfig(base_msat=5, ppm=7))
    assert (await restarted(bench, fees=FeeConfig())).fees == FeeConfig(ppm=7)


async def test_a_line_that_a_command_has_replaced_can_be_removed_from_the_file(bench):
    await set_values(bench, {"alias": "set"})
    assert (await restarted(bench, alias="lnnode")).alias == "set"
    await bench.backend.commands.setconfig(unset=("alias",))
    assert bench.backend.config.alias == "lnnode"


async def test_peers_hear_of_new_fees_and_a_new_address_at_once(bench):
    road = await Road(bench).build()
    await bench.connect(public := bench.peer("public"), bench.frontends[0])
    await bench.open_from(public, announce=True)
    await road.mine(5)
    public.do(public.half, ev.NewBlock(road.height))
    await bench.settle()
    await road.ask(
        "setconfig", values={"announce_addresses": "[2001:db8::1]:9735, 203.0.113.8:9", "fees.ppm": 9}
    )
    announcement = [each for each in road.alice.heard if isinstance(each, NodeAnnouncement)][-1]
    assert announcement.addresses == encode_address("203.0.113.8", 9) + encode_address("2001:db8::1", 9735)
    update = [each for each in road.alice.heard if isinstance(each, ChannelUpdate)][-1]
    assert update.fee_proportional_millionths == 9


async def test_a_new_backup_command_and_file_get_the_backup_at_once(bench, tmp_path):
    road = await Road(bench).build()
    copy, file = tmp_path / "copy", tmp_path / "moved"
    await road.ask(
        "setconfig", values={"channel_backup.command": f"cat > {copy}", "channel_backup.file": str(file)}
    )
    await until(lambda: copy.exists() and copy.stat().st_size)
    assert copy.read_bytes() == file.read_bytes()
    assert len(unpack(bench.backend.recovery.backups._secret, copy.read_bytes()).channels) == 2


async def test_frontends_that_understand_it_are_told_of_a_new_proxy(bench):
    new, old = bench.frontend("new"), bench.frontend("old")
    await bench.settle()
    new.link.capabilities = (REDIALS,)
    await set_values(bench, {"tor.socks": "10.0.0.31:9050"})
    await bench.settle()
    assert (new.last(DialPolicyChanged).dialling.socks, old.heard(DialPolicyChanged)) == (
        "10.0.0.31:9050",
        [],
    )


async def test_new_channels_get_new_parameters(bench):
    await set_values(bench, {"channels.max_accepted_htlcs": 11})
    road = await Road(bench).build()
    assert road.channel(road.alice).local.max_accepted_htlcs == 11


async def test_what_needs_a_restart_says_so_until_then(bench):
    assert (await set_values(bench, {"lsp.lsps1": "yes"}))["pending"] == ["lsp.lsps1"]
    assert not bench.backend.config.lsp.lsps1
    assert "not in force yet: lsp.lsps1" in await alarms(bench)
    assert (await restarted(bench)).lsp.lsps1
    assert "not in force" not in await alarms(bench)


@pytest.mark.parametrize(
    ("key", "value", "says"),
    [
        ("fees.ppm", "-1", r"fees.ppm: '-1' is invalid: .*>= 0; it is: Proportional fee"),
        ("fees.ppm", "many", "fees.ppm: 'many' is invalid"),
        ("fees.pmm", "1", "did you mean fees.ppm"),
        ("fees", "1", "is a section; name one of its keys: fees.base_msat"),
        ("bitcoind.url", "http://x", "belongs to a host; change it in each backend's file"),
        ("alias", "é" * 20, "alias: has 40 bytes"),
        ("alias", None, "alias: Expected `str`"),
        ("announce_addresses", "0.0.0.0:9735", "peers can't dial 0.0.0.0"),
        ("lsp.min_channel_sat", "20M", "min_channel_sat: 20000000 is above"),
        ("tor.ipv4", "proxy", "tor.socks is empty"),
        ("channel_backup.command", "cat > 'x", "is not valid for /bin/sh"),
        ("channel_backup.command", "cat\0", "is not valid for /bin/sh"),
        ("channel_backup.command", "no-such-program x", "no-such-program is not found"),
        (
            "channel_backup.command",
            "echo no space >&2; exit 3",
            "a trial backup failed: .* status 3: no space",
        ),
        ("limits.connections", str(2**64), "is too large"),
        ("flush_interval_s", ".inf", "flush_interval_s"),
        ("channel_backup.file", "/no/such/directory", "cannot write to its directory"),
        ("channel_backup.file", "relative", "is not an absolute path"),
        ("channel_backup.file", "DATA_DIR/seed", "is no channel backup of this node"),
        ("lsp.tokens", ["x" * 256] * 300, "use at most 65536"),
    ],
)
async def test_an_invalid_change_is_refused_whole(bench, key, value, says):
    before = await bench.backend.commands.getconfig()
    value = value.replace("DATA_DIR", str(bench.directory)) if isinstance(value, str) else value
    with pytest.raises(Invalid, match=says):
        await set_values(bench, {"color": "000000", key: value})
    assert await bench.backend.commands.getconfig() == before


async def test_a_change_that_was_based_on_an_older_version_is_refused(bench):
    version = (await set_values(bench, {"alias": "first"}))["version"]
    with pytest.raises(Refused) as caught:
        await set_values(bench, {"alias": "second"}, if_version=version - 1)
    assert (caught.value.error_code, bench.backend.config.alias) == (ErrorCode.SETTINGS_CHANGED, "first")


async def test_the_database_alone_neither_shows_nor_sets_a_command(bench):
    await set_values(bench, {"channel_backup.command": "true my-secret"})
    store = bench.backend.store
    assert b"my-secret" not in store.meta(RECORD)
    forged = SettingsCodec(bytes(32)).encode(SettingsRecord(values={"channel_backup.command": "false"}))
    store.commit([(META.put, [(RECORD, forged)])])
    with pytest.raises(Refused, match="were changed without the seed"):
        await restarted(bench)


async def test_the_history_has_old_values_and_authors_and_a_rollback_is_a_change(bench):
    first = (await set_values(bench, {"alias": "one", "fees.ppm": 7}, author="ann@be1"))["version"]
    await set_values(bench, {"alias": "two", "color": "000000"})
    answer = await bench.backend.commands.setconfig(to_version=first)
    assert (answer["version"], answer["values"]) == (first + 2, {"alias": "one", "color": "3399ff"})
    config = await restarted(bench)
    assert (config.alias, config.color, config.fees.ppm) == ("one", "3399ff", 7)
    *_, made, _, undone = (await bench.backend.commands.getconfig())["history"]
    assert (made["previous"], made["author"]) == (
        {"alias": "filed", "fees.ppm": 200},
        "ann@be1 via the local socket",
    )
    assert (undone["source"], undone["previous"]) == ("config rollback", {"alias": "two", "color": "000000"})
    with pytest.raises(Invalid, match=f"to_version: 99 .* use 0 to {first + 1}"):
        await bench.backend.commands.setconfig(to_version=99)


def test_a_history_of_the_previous_release_is_rolled_back_as_far_as_it_shows_the_old_values():
    entries = [SettingsHistoryEntry(number, 0, BY_COMMAND, {"fees.ppm": number}) for number in (1, 2, 3)]
    whole, cut = (SettingsRecord(3, {"fees.ppm": 3}, history=tuple(entries[first:])) for first in (0, 1))
    assert changes.requested(whole, None, (), 0) == {"fees.ppm": 200}
    assert changes.requested(cut, None, (), 2) == {"fees.ppm": 2}
    with pytest.raises(Invalid, match="before version 2 was not recorded"):
        changes.requested(cut, None, (), 1)


async def test_a_trial_gets_the_real_backup_and_a_failed_one_is_made_up_for(bench, tmp_path):
    road, copy = await Road(bench).build(), tmp_path / "copy"
    await road.ask("setconfig", values={"channel_backup.command": f"cat > {copy}"})
    with pytest.raises(Invalid, match="a trial backup failed"):
        await set_values(bench, {"channel_backup.command": f": > {copy}; false"})
    await until(lambda: copy.stat().st_size)
    assert len(unpack(bench.backend.recovery.backups._secret, copy.read_bytes()).channels) == 2


async def test_no_trial_replaces_the_copy_of_a_node_whose_database_was_lost(bench, tmp_path):
    (copy := tmp_path / "copy").write_text("the only backup")
    await bench.drop()
    for path in bench.directory.iterdir():
        if path.name != "seed":
            path.unlink()
    await bench.start()
    answer = await set_values(bench, {"channel_backup.command": f"cat > {copy}"})
    await bench.settle()
    assert (copy.read_text(), "was not tried" in answer["warnings"][0]) == ("the only backup", True)


async def test_a_backup_command_in_the_file_gets_the_same_trial(bench):
    config = await restarted(bench, channel_backup=ChannelBackupConfig(command="cat > /dev/null"))
    assert config.channel_backup.command == "cat > /dev/null"
    await restarted(bench, channel_backup=ChannelBackupConfig(command="false"))
    config = await restarted(bench)
    assert config.channel_backup.command == "cat > /dev/null"
    assert "the edits of its file are not in force: on this backend: a trial backup" in await alarms(bench)
    await set_values(bench, {"channel_backup.command": "true"})
    assert "not in force" not in await alarms(bench)


async def test_a_file_that_a_command_wrote_anew_is_no_edit_but_its_later_edits_are(bench):
    assert (await restarted(bench, alias="lnnode", file_id="new")).alias == "filed"
    assert (await restarted(bench, alias="edited")).alias == "edited"


def test_files_that_the_previous_release_has_seen_keep_their_meaning():
    record = SettingsRecord(1, {"alias": "a"}, files={"one": {"alias": "a"}})
    assert record.edits("one", BackendFile({}, "id")) == {"alias": "lnnode"}
    assert record.edits("one", BackendFile({}, "id", is_new=True)) == {}
    renamed = BackendFile({"alias": "b", "fees.ppm": 1}, "id")
    assert record.edits("two", renamed, is_unnamed=True) == renamed.values
    assert record.edits("two", renamed._replace(is_new=True), is_unnamed=True) == {"fees.ppm": 1}


def test_a_container_with_a_new_host_name_still_edits_its_own_file():
    record = SettingsRecord().with_file("abc:/data", BackendFile({"alias": "a"}, "id", is_new=True), 0)
    edited = BackendFile({"alias": "b"}, "id", is_new=True)
    assert record.edits("def:/data", edited, is_unnamed=True) == {"alias": "b"}


def test_no_default_is_unusual():
    assert USUAL.keys() <= scope.DEFAULTS.keys()
    assert warnings_for(scope.DEFAULTS) == []


def test_an_old_file_of_another_backend_changes_nothing_and_is_reported():
    joined = {"alias": "old"}
    record = SettingsRecord().with_file("one", joined, 0).with_file("one", {"alias": "new", "fees.ppm": 1}, 0)
    record = record.with_file("two", joined, 0).with_file("two", joined, 0)
    assert record.values == {"alias": "new", "fees.ppm": 1}
    assert record.differences(joined) == ["alias", "fees.ppm"]
    assert record.changed({"alias": "new"}, BY_COMMAND, 0).differences(joined) == ["fees.ppm"]


def test_a_key_of_a_later_release_is_kept_and_the_history_is_bounded():
    record = SettingsRecord(values={"later.key": 1})
    for number in range(MAX_HISTORY + 5):
        record = record.changed({"fees.ppm": number}, BY_COMMAND, 0)
    assert (record.values["later.key"], len(record.history)) == (1, MAX_HISTORY)
    config = scope.with_values(replace(scope.BackendConfig(), bitcoind=BITCOIND), record.values, "test")
    assert config.fees.ppm == MAX_HISTORY + 4


def test_every_declared_key_exists_and_every_default_can_be_set():
    assert all(any(scope.is_within(key, each) for key in scope.NODE_KEYS) for each in LIVE)
    assert scope.values_of(scope.BackendConfig(), scope.OF_HOST)
    assert {key: scope.parsed(key, value) for key, value in scope.DEFAULTS.items()} == scope.DEFAULTS
    assert all(map(scope.description, scope.NODE_KEYS))
    assert not [key for key in scope.NODE_KEYS if "password" in key]
