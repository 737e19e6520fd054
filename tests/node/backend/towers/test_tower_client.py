"""The backend's side of watchtowers: its queue, its sessions, its alarms and its commands."""

import shutil

import pytest
from guarded import guarded
from in_process_cli import lnnode
from town import elapse

from lnsim.stages.world.loop import run
from node.backend.store.tables import TOWER_QUEUE
from node.backend.towers import uploader
from node.errors import Refused
from node.operations import towers

KEY = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"


def queued(scene):
    return len(TOWER_QUEUE.all.read(scene.alice.backend.store))


def test_the_queue_survives_a_kill_and_one_towers_absence_holds_up_neither_payments_nor_the_other():
    async def story():
        async with guarded() as scene:
            away, other = scene.towers[0], await scene.new_tower()
            await scene.alice.ask("addtower", tower=other.uri)
            away.kill()
            await scene.pay(times=3)
            await elapse(40.0)
            assert (other.states, queued(scene)) == (6, 6)
            (alarm,) = await scene.alarms()
            assert f"{away.tower.key.hex()} fails" in alarm
            assert "6 revoked states wait" in alarm
            scene.alice.kill()
            await away.start()
            await scene.alice.start()
            await scene.backed_up()
            await elapse(2.0)
            assert (away.states, other.states, queued(scene), await scene.alarms()) == (6, 6, 0, [])
            await scene.usable()
            await scene.pay()
            await scene.alice.stop()
            assert (away.states, other.states) == (8, 8), "a planned stop sends the last states"

    run(story())


@pytest.mark.parametrize("first", [None, "removetower", "deactivatetower"])
def test_a_replacement_gets_the_states_that_waited_for_a_dead_tower_and_punishes_one(first):
    async def story():
        async with guarded() as scene:
            (dead,) = scene.towers
            await scene.pay()
            await scene.backed_up()
            dead.kill()
            await scene.pay()
            revoked = scene.commitment()
            await scene.pay()
            if first:
                await scene.alice.ask(first, tower=dead.tower.key.hex())
                await elapse(3.0)
                scene.alice.kill()
                await scene.alice.start()
            new = await scene.new_tower()
            await scene.alice.ask("addtower", tower=new.uri)
            if first != "removetower":
                await scene.alice.ask("removetower", tower=dead.tower.key.hex())
            await scene.backed_up()
            await elapse(2.0)
            assert (new.states, queued(scene), await scene.alarms()) == (4, 0, [])
            scene.alice.kill()
            scene.bob.kill()
            scene.confirm(revoked)
            await scene.mine(3)
            assert scene.spenders(revoked)

    run(story())


def test_a_full_backlog_drops_the_oldest_and_says_so_until_the_operator_accepts_it():
    async def story():
        async with guarded(settings={"towers": {"max_backlog": 4}}) as scene:
            host = scene.towers[0]
            host.kill()
            await scene.pay(times=3)
            await elapse(2.0)
            assert queued(scene) == 4
            await host.start()
            await scene.backed_up()
            assert host.states == 4
            assert "has missed or lost 2 revoked states" in (await scene.alarms())[0]
            await scene.alice.ask("addtower", tower=host.tower.key.hex())
            assert (await scene.alarms(), (await scene.listed())[0]["missed"]) == ([], 2)

    run(story())


def test_an_idle_node_notices_a_tower_that_has_lost_its_database_or_is_gone():
    async def story():
        async with guarded() as scene:
            host = scene.towers[0]
            await scene.pay()
            await scene.backed_up()
            host.kill()
            await elapse(100.0)
            assert "fails" in (await scene.alarms())[0]
            for path in host.directory.glob("tower.sqlite*"):
                path.unlink()
            await host.start()
            await scene.pay()
            await scene.backed_up()
            assert host.states == 2
            assert "has missed or lost 2 revoked states" in (await scene.alarms())[0]

    run(story())


def test_sessions_fill_follow_the_feerate_and_are_deleted_once_all_their_channels_are_closed(monkeypatch):
    monkeypatch.setattr(uploader, "SESSION_UPDATES", 3)

    async def story():
        async with guarded() as scene:
            alice, host = scene.alice, scene.towers[0]
            (first,) = (each["channel_id"] for each in await alice.ask("channels"))
            await scene.pay(times=2)
            await alice.ask("close", channel_id=first)
            await scene.open()
            await scene.pay()
            await alice.ask("setconfig", values={"towers.feerate_per_kw": 20_000})
            await scene.pay()
            await scene.backed_up()
            shown = [
                (each["states"], each["feerate_per_kw"]) for each in (await scene.listed())[0]["sessions"]
            ]
            assert shown == [(3, 10_000), (3, 10_000), (2, 20_000)]
            host.kill()
            scene.town.mine(100)
            await elapse(5.0)
            alice.kill()
            await alice.start()
            await host.start()
            await elapse(5.0)
            assert host.states == 5, "the second session also has states of the open channel"
            assert (await scene.listed())[0]["session_count"] == 2

    run(story())


@pytest.mark.parametrize("is_known", [True, False])
def test_an_older_database_never_deletes_a_session_that_it_knows_only_in_part(is_known):
    async def story():
        async with guarded() as scene:
            alice, host = scene.alice, scene.towers[0]
            await scene.pay()
            await scene.backed_up()
            (known,) = (await scene.listed())[0]["sessions"]
            copy = shutil.copytree(alice.directory, alice.directory.with_name("copy"))
            await scene.pay()
            alice.kill()
            shutil.rmtree(alice.directory)
            copy.rename(alice.directory)
            if is_known:
                (alice.directory / "watermark").unlink()
            await alice.start(accept_older=is_known)
            await elapse(10.0)  # the peer proves it
            await scene.backed_up()
            (new,) = (await scene.listed())[0]["sessions"]
            assert new["session_id"] != known["session_id"]
            assert host.states >= 2

    run(story())


def test_a_balance_below_the_fee_is_counted_and_a_market_above_the_feerate_raises_an_alarm():
    async def story():
        async with guarded(settings={"towers": {"feerate_per_kw": 1_000_000}}) as scene:
            await scene.pay(600_000)
            await scene.backed_up()
            assert ((await scene.alice.ask("towers"))["too_small"], scene.towers[0].states) == (1, 1)
            await scene.alice.ask("setconfig", values={"towers.feerate_per_kw": 1_000})
            await scene.chain.set_feerate(5_000)
            await scene.mine(1)
            assert "pay 1,000 sat/kw" in (await scene.alarms())[0]

    run(story())


def test_the_tower_calls_add_list_and_remove_a_tower():
    async def story():
        async with guarded(has_tower=False) as scene:
            ask, registry = scene.alice.ask, scene.alice.backend.channels
            assert (await lnnode(ask, towers.list_towers), registry.on_revoked) == ("no towers\n", None)
            for text, error in (
                (KEY, "has no address"),
                ("02ab@127.0.0.1", "tower: "),
                (f"02{'00' * 32}@127.0.0.1", "not a valid compressed public key"),
                (f"{KEY}@", "tower: "),
                (f"{KEY}@unix:/tower", "Unix socket"),
                (f"{KEY}@127.0.0.1:99999", "at most 65535"),
                (f"{KEY}@{'a' * 56}.onion", "onion"),
            ):
                with pytest.raises(Refused, match=error):
                    await ask("addtower", tower=text)
            host = await scene.new_tower()
            key = host.tower.key.hex()
            await lnnode(ask, towers.add, f"{key}@127.0.0.1:1")
            await lnnode(ask, towers.add, f" {key.upper()}@127.0.0.1\n")
            await lnnode(ask, towers.add, f"{KEY}@127.0.0.1")
            await scene.pay()
            await elapse(3.0)
            _, good, wrong = (await lnnode(ask, towers.list_towers)).splitlines()
            assert good.split() == [key, "127.0.0.1:9911,", "127.0.0.1:1", "ok", "2", "0", "0", "1"]
            assert "as it does for a wrong key" in wrong
            await lnnode(ask, towers.remove, KEY)
            await lnnode(ask, towers.remove, f"{key}@127.0.0.1:1")
            with pytest.raises(Refused, match="the tower's last"):
                await ask("removetower", tower=host.uri)
            await ask("endtowersession", session_id=(await scene.listed())[0]["sessions"][0]["session_id"])
            await scene.pay()
            await scene.backed_up()
            assert [each["open"] for each in (await scene.listed())[0]["sessions"]] == [False, True]
            assert (await ask("deactivatetower", tower=key))["state"] == "inactive"
            await scene.pay()
            await lnnode(ask, towers.remove, key)
            scene.alice.kill()
            await scene.alice.start()
            await elapse(2.0)
            assert (await scene.listed(), queued(scene), host.states) == ([], 0, 4)
            assert scene.alice.backend.channels.on_revoked is None

    run(story())
