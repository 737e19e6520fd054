"""A peer breaches while the node is down: the tower punishes it, and the node that returns does the rest."""

import pytest
from guarded import DELAY_BLOCKS, guarded
from in_process_cli import channels_sat, exported, total, wallet_sat
from town import elapse

from lnsim.stages.world.loop import run
from node.bitcoin.justice import BLOB_SIZE, hint_of
from node.bitcoin.transaction import parse, txid_of
from node.channel import fundings
from node.channel.commitments import published
from node.tower import lookout
from node.tower.store import TowerSession

FEE_SAT = 4_870  # 487 weight units by LND's estimate, at 10,000 sat/kw


async def revoke(scene):
    """A commitment that Bob has revoked since. Alice is down afterwards."""
    revoked = scene.commitment()
    await scene.pay(300_000)
    await scene.backed_up()
    scene.alice.kill()
    return revoked


async def breach(scene):
    scene.confirm(revoked := await revoke(scene))
    await elapse(1.5)
    return revoked


def largest_sat(tx):
    return max(each.sat for each in parse(tx).outputs)


def penalties(scene, revoked):
    return [each for each in scene.spenders(revoked) if each.inputs[0].witness[1:2] == (b"\x01",)]


@pytest.mark.parametrize(
    ("channel_type", "wallet"),
    [("anchors", "builtin"), ("static_remotekey", "bitcoind"), ("zero_fee_commitments", "bitcoind")],
)
def test_the_returning_node_counts_the_penalty_and_claims_the_htlc(channel_type, wallet):
    async def story():
        async with guarded(features={"zero_fee_commitments": True}, channel_type=channel_type) as scene:
            alice = scene.alice
            if wallet == "builtin":
                await alice.ask("migratewallet")
                while (await alice.ask("walletstatus"))["migration"]["state"] != "watching":
                    await scene.mine(1)
            held = await alice.ask("invoice", amount_msat=70_000_000, hold=True, preimage="07" * 32)
            scene.bob.begin("pay", bolt11=held["bolt11"])
            await elapse(1.0)
            before_sat = await wallet_sat(alice.ask)
            revoked = await breach(scene)
            await scene.mine(DELAY_BLOCKS + 2)
            (penalty,) = penalties(scene, revoked)
            assert [each.sat for each in penalty.outputs] == [largest_sat(revoked) - FEE_SAT]

            await alice.start()
            await scene.mine(3)
            gained_sat = await wallet_sat(alice.ask) - before_sat
            assert 0 < largest_sat(revoked) - FEE_SAT + 100_000 + 70_000 - gained_sat < 10_000, (
                "but for sweep fees"
            )
            rows = await exported(alice.ask)
            assert total(rows, "wallet_sat") == await wallet_sat(alice.ask)
            assert total(rows, "channels_sat") == await channels_sat(alice.ask) == 0
            assert {"lost", "adjustment", "deposit"}.isdisjoint(
                each["what"] for each in rows if penalty.txid[::-1].hex() in each.values()
            )
            assert "lost" not in {each["what"] for each in rows}
            assert total(rows, what="penalty") > 0

    run(story())


def test_without_a_tower_the_breach_pays():
    async def story():
        async with guarded(has_tower=False) as scene:
            revoked = await breach(scene)
            await scene.mine(DELAY_BLOCKS + 3)
            assert [each.inputs[0].sequence for each in scene.spenders(revoked)] == [DELAY_BLOCKS]

    run(story())


def test_a_tower_finds_a_breach_in_blocks_that_were_reorged_while_it_was_down():
    async def story():
        async with guarded() as scene:
            await scene.mine(2)
            revoked = await revoke(scene)
            scene.towers[0].kill()
            scene.town.chain.node.chain.submit(revoked)
            await scene.chain.reorg(2)  # the breach is below the height that the tower had reached
            await scene.mine(3)
            await scene.towers[0].start()
            await scene.mine(2)
            assert len(penalties(scene, revoked)) == 1

    run(story())


def test_a_penalty_is_rebroadcast_after_a_reorg_a_restart_and_an_empty_mempool():
    async def story():
        async with guarded() as scene:
            host, revoked = scene.towers[0], await breach(scene)
            await scene.mine(1)
            assert len(penalties(scene, revoked)) == 1
            assert host.tower.lookout.penalties.pending == []
            host.kill()
            await scene.chain.reorg(1, empty=True)
            scene.town.chain.node.restart(keep_mempool=False)
            assert penalties(scene, revoked) == []
            await host.start()
            await scene.mine(2)
            assert len(penalties(scene, revoked)) == 1

    run(story())


@pytest.mark.parametrize("remedy", ["fees fall", "the node returns"])
def test_a_penalty_below_the_market_is_reported_and_confirms_later(remedy):
    async def story():
        async with guarded() as scene:
            tower, revoked = scene.towers[0].tower, await breach(scene)
            await scene.chain.fill_blocks(50_000)
            await scene.mine(7)
            assert "is unconfirmed after 7 blocks" in next(tower.warnings())
            await (scene.chain.fill_blocks(250) if remedy == "fees fall" else scene.alice.start())
            await scene.mine(3)
            (penalty,) = penalties(scene, revoked)
            assert (penalty.outputs[0].sat == largest_sat(revoked) - FEE_SAT) == (remedy == "fees fall")
            assert list(tower.warnings()) == []

    run(story())


@pytest.mark.parametrize(
    "moment", ["before", "pending on the old", "pending on the new", "last of the old", "locked"]
)
def test_a_breach_around_a_splice(moment):
    """One revocation may revoke a commitment on each funding."""

    async def story():
        async with guarded(features={"splicing": True}) as scene:
            (record,) = scene.bob.backend.channels.by_id.values()
            kept = {"before": scene.commitment()}
            await scene.pay()
            await scene.bob.ask("splice", channel_id=record.channel.channel_id.hex(), amount_sat=200_000)
            await elapse(1.0)
            await scene.pay()
            (candidate,) = fundings.on_candidates(record.channel)
            kept |= {
                "pending on the old": scene.commitment(),
                "pending on the new": published(candidate, record.keys),
            }
            await scene.pay()
            kept["last of the old"] = scene.commitment()
            if moment not in ("before", "pending on the old"):
                await scene.mine(3)
                assert not record.channel.splicing.candidates
            kept["locked"] = await revoke(scene)
            if moment == "last of the old":
                await scene.chain.reorg(3, empty=True)
            scene.confirm(revoked := kept[moment])
            await elapse(1.5)
            await scene.mine(1)
            (penalty,) = penalties(scene, revoked)
            assert penalty.outputs[0].sat == largest_sat(revoked) - FEE_SAT

            before_sat = await scene.chain.wallet_msat("alice") // 1_000
            await scene.alice.start()
            await scene.mine(3)
            rows = await exported(scene.alice.ask)
            assert total(rows, "wallet_sat") == await wallet_sat(scene.alice.ask) > before_sat
            assert "lost" not in {each["what"] for each in rows}

    run(story())


@pytest.mark.parametrize("is_public", [False, True])
def test_false_states_under_the_same_hint_do_not_hide_ours(is_public, monkeypatch):
    monkeypatch.setattr(lookout, "STATES_AT_ONCE", 2)

    async def story():
        async with guarded(has_tower=False) as scene:
            host = await scene.new_tower(public={"listen": "127.0.0.1:9912"})
            store, hint = host.tower.store, hint_of(txid_of(scene.commitment()))
            false = store.create(TowerSession(0, b"cheater", is_public, "", 6, 1_000, 9, 0))
            store.add(false, [(sequence, hint, bytes(BLOB_SIZE)) for sequence in range(1, 6)])
            public = f"{host.tower.public_key.hex()}@127.0.0.1:9912"
            await scene.alice.ask("addtower", tower=public if is_public else host.uri)
            with monkeypatch.context() as patch:
                patch.setattr(lookout, "PUBLIC_SLICE_S", 0.0)
                revoked = await breach(scene)
                assert len(host.tower.lookout.public) == is_public
                host.kill()  # before any public state was tried
            await host.start()
            await scene.mine(2)
            assert (len(penalties(scene, revoked)), host.tower.store.matches()) == (1, [])

    run(story())
