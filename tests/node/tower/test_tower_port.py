"""What clients send to a tower, valid and not, and the limits on what it stores."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from guarded import TowerHost
from town import Town, elapse

from lnsim.stages.world.loop import run
from node.backend.store.identity import CHAIN_HASHES
from node.bitcoin import justice, scripts
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.justice import BLOB_SIZE, BlobType, JusticeInput, JusticeKit
from node.bitcoin.transaction import TxIn, TxOut, parse, sighash, weight
from node.config.tower import TowerConfig
from node.crypto import keys as secp
from node.crypto.xchacha import hchacha20
from node.errors import MalformedMessage, Refused
from node.peer.handshake import HandshakeInitiator
from node.runtime.tower_stream import TowerStream
from node.tower.sessions import TowerSessions, source_of
from node.tower.store import TowerStore
from node.wire import wtwire
from node.wire.codec import WireStruct
from node.wire.wtwire import CreateSession, DeleteSession, ReplyCode, StateUpdate

PUBLIC = "127.0.0.1:9912"
CHAIN = CHAIN_HASHES["regtest"]


def session(max_updates=4, blob_type=6, feerate_per_kw=2_500, reward_rate=0):
    return CreateSession(blob_type, max_updates, 0, reward_rate, feerate_per_kw)


def state(sequence, size=BLOB_SIZE):
    return StateUpdate(sequence, 0, 0, bytes([sequence]) * 16, bytes(size))


class Clients:
    def __init__(self, town, host):
        self.host, self.runtime = host, town.world.process("clients")

    async def open(self, number, *, public=True, chain_hash=CHAIN):
        tower = self.host.tower
        key, address = (tower.public_key, PUBLIC) if public else (tower.key, self.host.address)
        stream = TowerStream(HandshakeInitiator(bytes([number]) * 32, self.runtime.entropy(32), key), 30.0)
        await self.runtime.connect(address, lambda: stream)
        await stream.send([wtwire.init(chain_hash, is_tower=False)])
        await stream.receive(wtwire.TowerInit)
        return stream

    async def codes(self, number, *requests, **options):
        stream = await self.open(number, **options)
        await stream.send(requests)
        found = [(await stream.receive(WireStruct)).code for _ in requests]
        stream.close()
        return found


@asynccontextmanager
async def clients(**public):
    town = Town((), seed=1, blocks=1)
    host = await TowerHost(town, public={"listen": PUBLIC, **public}).start()
    try:
        yield Clients(town, host)
        assert town.world.complaints == []
    finally:
        host.kill()
        town.close()


def test_the_rules_of_a_session():
    async def story():
        async with clients() as client:
            for request, code in (
                (session(blob_type=3), ReplyCode.REJECT_BLOB_TYPE),
                (session(blob_type=10), ReplyCode.REJECT_BLOB_TYPE),
                (session(reward_rate=1), ReplyCode.REJECT_REWARD_RATE),
                (session(feerate_per_kw=999), ReplyCode.REJECT_SWEEP_FEERATE),
                (session(feerate_per_kw=2**64 - 1), ReplyCode.REJECT_SWEEP_FEERATE),
                (session(max_updates=0), ReplyCode.REJECT_MAX_UPDATES),
                (state(1), ReplyCode.PERMANENT_FAILURE),
                (DeleteSession(), ReplyCode.NOT_FOUND),
                (session(max_updates=9), ReplyCode.OK),
                (session(max_updates=2), ReplyCode.OK),  # an empty session is replaced
                (state(0), ReplyCode.PERMANENT_FAILURE),
                (state(2), ReplyCode.OUT_OF_ORDER),
                (state(1, BLOB_SIZE + 1), ReplyCode.PERMANENT_FAILURE),
            ):
                assert await client.codes(1, request) == [code], request
            assert await client.codes(1, state(1), state(1), state(2), state(3)) == [0, 0, 0, 71]
            client.host.kill()
            await client.host.start()
            assert await client.codes(1, session()) == [ReplyCode.ALREADY_EXISTS]
            assert await client.codes(1, DeleteSession(), public=False) == [ReplyCode.NOT_FOUND]
            assert (client.host.states, client.host.tower.sessions.reserved.total()) == (2, 2)
            assert await client.codes(1, DeleteSession()) == [ReplyCode.OK]
            assert client.host.tower.store.known_hints([state(1).hint]) == set()

    run(story())


def test_strangers_fill_only_their_own_share():
    async def story():
        async with clients(max_states=10, max_sessions=3) as client:
            at_once = await asyncio.gather(*(client.codes(number, session()) for number in (1, 2, 3)))
            assert sorted(at_once) == [[0], [0], [ReplyCode.TEMPORARY_FAILURE]]
            assert await client.codes(4, session(1)) == [ReplyCode.OK]
            assert await client.codes(5, session(1)) == [ReplyCode.TEMPORARY_FAILURE]
            assert await client.codes(4, state(1)) == [ReplyCode.OK]
            assert await client.codes(5, session(1_000), public=False) == [ReplyCode.OK]

    run(story())


def test_one_network_reserves_only_so_much(tmp_path):
    async def story():
        town, store = Town((), seed=1, blocks=1), TowerStore(tmp_path / "tower.sqlite", "regtest")
        config = TowerConfig(public=type(TowerConfig().public)(max_states_per_address=5))
        sessions = TowerSessions(town.world.process("tower"), config, store)
        hosts = ("2001:db8:1:1::1", "2001:db8:1:2::1", "192.0.2.1", "::ffff:192.0.2.1", "127.0.0.1", "::1")
        codes = [(await sessions.create((host.encode(), True), session(), host)).code for host in hosts]
        store.close()
        town.close()
        assert (codes, source_of("")) == ([0, 40, 0, 40, 0, 0], "")

    run(story())


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"\x02\x5c\x00",
        b"\x00\x10\x00\x00\x00\x00",
        wtwire.encode(state(2))[:23] + b"\xff" * 9,
        wtwire.encode(state(2, 60_000)),
        wtwire.encode(wtwire.StateUpdateReply(0)),
        wtwire.encode(session()),
    ],
    ids=["empty", "truncated", "unknown", "endless", "oversized", "a reply", "out of place"],
)
def test_a_bad_message_ends_only_its_own_connection(raw):
    async def story():
        async with clients() as client:
            for number in (1, 2):
                await client.codes(number, session())
            good, bad = await client.open(1), await client.open(2)
            await bad.send([state(1)])
            await bad.receive(wtwire.StateUpdateReply)
            bad._noise.send([raw])
            bad._write()
            await elapse(0.5)
            assert not bad.is_open
            await good.send([state(1)])
            assert await good.receive(wtwire.StateUpdateReply) == wtwire.StateUpdateReply(0, 1)
            assert client.host.states == 2

    run(story())


def test_silent_foreign_and_replaced_connections_are_closed():
    async def story():
        async with clients() as client:
            foreign = await client.open(1, chain_hash=CHAIN_HASHES["mainnet"])
            older = await client.open(2)
            await elapse(0.5)
            newer = await client.open(2)
            await elapse(0.5)
            assert [each.is_open for each in (foreign, older, newer)] == [False, False, True]
            await elapse(15.0)
            assert not newer.is_open

    run(story())


def test_a_tower_says_when_its_bitcoind_or_its_database_is_of_another_network():
    async def story():
        town = Town((), seed=1, blocks=1)
        host = await TowerHost(town, network="mainnet").start()
        await elapse(1.0)
        assert "another network" in host.tower.problems()[0]
        host.kill()
        with pytest.raises(Refused, match="is of mainnet"):
            await TowerHost(town).start()
        town.close()

    run(story())


def test_hchacha20_matches_the_drafts_vector():
    found = hchacha20(bytes(range(32)), bytes.fromhex("000000090000004a0000000031415927"))
    assert found.hex() == "82413b4227b27bfed30e42508a877d73a0f9e4d58a74a853c12ec41326d3ecdc"


@pytest.mark.parametrize(("blob_type", "fee_sat"), [(BlobType.LEGACY, 1_897), (BlobType.ANCHOR, 1_910)])
def test_a_kit_with_both_balances_gives_lnds_transaction(blob_type, fee_sat):
    """The fees are LND's: 759 and 764 weight units at 2,500 sat/kw. libwally checks the sighashes."""
    secrets = b"\1" * 32, b"\2" * 32
    revocation, remote = map(secp.public_key, secrets)
    to_local, is_anchor = scripts.to_local(revocation, 144, remote), blob_type is BlobType.ANCHOR
    code = (
        scripts.to_remote_anchors(remote)
        if is_anchor
        else b"\x76\xa9" + scripts.p2wpkh(remote)[1:] + b"\x88\xac"
    )
    paid = scripts.p2wsh(code) if is_anchor else scripts.p2wpkh(remote)
    outputs = [TxOut(20_000, paid), TxOut(90_000, scripts.p2wsh(to_local))]
    breach = parse_transaction(serialize_transaction(2, [TxIn(b"\3" * 32, 0)], outputs, 0))
    inputs = [JusticeInput(0, 20_000, code, int(is_anchor)), JusticeInput(1, 90_000, to_local)]
    output = TxOut(110_000 - fee_sat, scripts.p2wpkh(revocation))
    bare = serialize_transaction(
        2, [TxIn(breach.txid, n, each.sequence) for n, each in enumerate(inputs)], [output], 0
    )
    of_remote, of_local = (
        secp.sign(secret, sighash(bare, each.output_index, each.script_code, each.sat))
        for secret, each in zip(secrets[::-1], inputs, strict=True)
    )
    kit = JusticeKit(output.script, revocation, remote, 144, of_local, remote, of_remote)
    blob = justice.encrypt(kit, breach.txid, bytes(24))
    made = justice.justice(justice.decrypt(blob, breach.txid), breach, blob_type, 2_500)
    assert (len(blob), parse(made.tx).outputs, made.to_local_index) == (314, (output,), 1)
    assert weight(made.tx) * 2.5 <= fee_sat
    with pytest.raises(MalformedMessage, match="signature"):
        justice.justice(kit, breach, blob_type, 2_600)
    with pytest.raises(MalformedMessage, match="not for this transaction"):
        justice.decrypt(blob, bytes(32))
