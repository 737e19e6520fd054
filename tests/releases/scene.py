"""What happens before the power is cut: one node, Alice, and with each of her neighbours another thing under way."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from hashlib import sha256
from itertools import cycle

import lsp_scene
import splice_scene
from town import DATABASE, Citizen, Town, elapse

from node.backend import features
from node.wire.features import Feature, Features

ALICE = "alice"
# A keysend every so many seconds, in turn from either side, until nothing arrives any more between Alice and them.
HALF_WAY_S = {
    "dave": (0.007, 0.04),
    "erin": (0.017, 0.075),
    "frank": (0.025, 0.11),
    "grace": (0.015, 0.14),
    "heidi": (0.006, 0.15),
    "ivan": (0.009, 0.19),
}
CLOSE_STOPS_S = {"judy": 0.055, "karl": 0.055}  # likewise, after a mutual close was begun
DECIDED_LATE = {"ivan": "settled, and nobody heard", "heidi": "cancelled, and nobody heard"}
LEGACY = "karl"  # has no option_simple_close
NAMES = (
    ALICE,
    "bob",
    "carol",
    *HALF_WAY_S,
    *CLOSE_STOPS_S,
    "lena",
    "mike",
    "nina",
    "oscar",
    "peggy",
    "quinn",
    "zoe",
)
TYPES = ("anchors", "static_remotekey")
CAPACITY_SAT = 1_000_000
PUSH_MSAT = 400_000_000
COINS = (len(NAMES) + 4, 10_000_000)
FEE_SAT_PER_KVB = 12_000
BURIED = 8  # blocks
LONG_S = 86_400  # that a payment may take


def secret(what: str) -> bytes:
    """The preimage of the invoice that is named so."""
    return sha256(what.encode()).digest()


@contextmanager
def without(feature: Feature) -> Iterator[None]:
    """A node that is made within does not offer this."""
    offered = features.FEATURES
    features.FEATURES = Features(offered.bits & ~(3 << feature))
    try:
        yield
    finally:
        features.FEATURES = offered


async def play(town: Town) -> None:
    """All of it, up to the instant at which the power goes."""
    town.chain.endow(dict.fromkeys((*NAMES, *lsp_scene.NAMES, *splice_scene.NAMES), COINS))
    for name in NAMES:
        with without(Feature.OPTION_SIMPLE_CLOSE) if name == LEGACY else nullcontext():
            await town[name].start()
    await lsp_scene.start(town)
    await splice_scene.start(town)
    await _open_channels(town)
    await lsp_scene.trade(town)
    await splice_scene.trade(town)
    await _lose_data(town)
    await _close_and_bury(town)
    await _trade(town)
    await _end_channels(town)
    await lsp_scene.leave_unconfirmed(town)
    await splice_scene.leave_unconfirmed(town)
    await _stop_half_way(town)
    await _open_late(town)
    await _raise_fees(town)


async def _open(opener: Citizen, other: Citizen, **terms) -> None:
    await opener.ask("connect", node_id=other.node_id, address=other.address)
    await opener.ask("open", node_id=other.node_id, funding_sat=CAPACITY_SAT, push_msat=PUSH_MSAT, **terms)


async def _open_channels(town: Town) -> None:
    """Of both types, by either side, announced or not."""
    alice = town[ALICE]
    for number, name in enumerate(NAMES[1:-1]):
        ends = (alice, town[name]) if number % 4 < 2 else (town[name], alice)
        private = {"announce": False, "scid_alias": number % 8 == 5} if number % 8 in (5, 6) else {}
        await _open(*ends, channel_type=TYPES[number % 2], **private)
    await _open(alice, town["zoe"], channel_type="anchors")
    town.mine(6)

    async def usable() -> bool:
        return all(channel["usable"] for channel in await alice.ask("channels"))

    async def known() -> bool:
        """Bob finds a way to Carol."""
        graph = await town["bob"].ask("graph")
        return sum(all(channel["updates"]) for channel in graph["channels"]) > 10

    await town.until(usable, "channels can be used")
    await town.until(known, "the graph is known")


async def _lose_data(town: Town) -> None:
    """Alice starts on a copy that is older than her last payments to Zoe."""
    alice, zoe = town[ALICE], town["zoe"]
    copy = alice.directory / "copy"
    await alice.ask("backup", target=str(copy))
    for _ in range(3):
        await alice.ask("keysend", node_id=zoe.node_id, amount_msat=1_000_000)
    await alice.stop()
    copy.replace(alice.directory / DATABASE)
    await alice.start(accept_older=True)

    (channel,) = await alice.channels_with(zoe)
    await alice.ask("forceclose", channel_id=channel["channel_id"])  # she leaves that to Zoe

    async def known() -> bool:
        (ours,), (theirs,) = await alice.channels_with(zoe), await zoe.channels_with(alice)
        rest = [each["usable"] for each in await alice.ask("channels") if each["node_id"] != zoe.node_id]
        return ours["phase"] == "data_loss" and theirs["phase"] == "force_closed" and all(rest)

    await zoe.ask("connect", node_id=alice.node_id, address=alice.address)
    await town.until(known, "Zoe closes, and the others are back", 120.0)


async def _close(town: Town, name: str) -> None:
    """Returns once both have signed."""
    alice, other = town[ALICE], town[name]
    (channel,) = await alice.channels_with(other)
    await alice.ask("close", channel_id=channel["channel_id"])

    async def closing() -> bool:
        ends = [*await alice.channels_with(other), *await other.channels_with(alice)]
        return all(end["phase"] == "closing" for end in ends)

    await town.until(closing, f"the channel with {name} closes")


async def _close_and_bury(town: Town) -> None:
    await _close(town, "lena")
    town.mine(BURIED)
    await elapse(1.0)


async def _trade(town: Town) -> None:
    """Paid, failed, cancelled, open, and held at both ends of a forward."""
    alice, bob, carol = town[ALICE], town["bob"], town["carol"]
    for payer, payee, amount_msat in ((bob, carol, 3_000_000), (carol, alice, 2_000_000), (alice, bob, 999)):
        invoice = await payee.ask("invoice", amount_msat=amount_msat, description="paid")
        assert (await payer.ask("pay", bolt11=invoice["bolt11"]))["status"] == "settled"
    await alice.ask(
        "invoice", amount_msat=5_000_000, description="open", preimage=secret("open").hex(), expiry_s=LONG_S
    )
    await alice.ask("invoice", amount_msat=None, description="any amount", expiry_s=LONG_S)
    void = await carol.ask("invoice", amount_msat=1_000_000, hold=True)
    await carol.ask("cancel", payment_hash=void["payment_hash"])
    assert (await alice.ask("pay", bolt11=void["bolt11"]))["status"] == "failed"
    await _hold(bob, carol, "forwarded", 7_000_000)
    await _hold(bob, carol, "forwarded, to be cancelled", 6_000_000)
    await _hold(alice, carol, "paid by Alice", 5_000_000)
    await _hold(bob, alice, "held by Alice", 4_000_000)
    await _hold(carol, alice, "held by Alice, to be cancelled", 3_500_000)


async def _hold(payer: Citizen, payee: Citizen, what: str, amount_msat: int) -> None:
    """Returns once it is held."""
    preimage = secret(what)
    made = await payee.ask(
        "invoice",
        amount_msat=amount_msat,
        description=what,
        hold=True,
        preimage=preimage.hex(),
        expiry_s=LONG_S,
    )
    payer.begin("pay", bolt11=made["bolt11"], timeout_s=float(LONG_S))

    async def held() -> bool:
        return (await payee.ask("received", payment_hash=made["payment_hash"]))["state"] == "held"

    await payee.town.until(held, f"held: {what}")


async def _end_channels(town: Town) -> None:
    """A shutdown that waits for its HTLCs, a mutual close that waits for its block, and a forced one with HTLCs in it."""
    alice, mike, oscar = town[ALICE], town["mike"], town["oscar"]
    for name, other in (("shutting down", mike), ("force closed", oscar)):
        await _hold(alice, other, f"offered, {name}", 8_000_000)
        await _hold(other, alice, f"received, {name}", 9_000_000)
    (channel,) = await alice.channels_with(mike)
    await alice.ask("close", channel_id=channel["channel_id"])
    await _close(town, "nina")
    (channel,) = await alice.channels_with(oscar)
    await alice.ask("forceclose", channel_id=channel["channel_id"])


async def _stop_half_way(town: Town) -> None:
    """Nothing arrives any more between Alice and these, at different moments of their exchanges."""
    alice, network = town[ALICE], town.world.network
    for name, what in DECIDED_LATE.items():
        await _hold(town[name], alice, what, 2_500_000)
    for name, (gap_s, after_s) in HALF_WAY_S.items():
        peer, begun_s = town[name], town.world.loop.time()
        ways = cycle(((alice, peer), (peer, alice)))
        while town.world.loop.time() < begun_s + after_s:
            payer, payee = next(ways)
            payer.begin("keysend", node_id=payee.node_id, amount_msat=1_500_000, timeout_s=float(LONG_S))
            await elapse(gap_s)
        network.clog(ALICE, name)
    await alice.ask("settle", preimage=secret("settled, and nobody heard").hex())
    await alice.ask("cancel", payment_hash=sha256(secret("cancelled, and nobody heard")).hexdigest())
    for name, after_s in CLOSE_STOPS_S.items():
        (channel,) = await alice.channels_with(town[name])
        alice.begin("close", channel_id=channel["channel_id"])
        await elapse(after_s)
        network.clog(ALICE, name)


async def _open_late(town: Town) -> None:
    """No block comes for this one any more."""
    await _open(town[ALICE], town["peggy"])
    await _open(town["peggy"], town[ALICE], announce=False)
    await elapse(0.2)


async def _raise_fees(town: Town) -> None:
    """An update_fee is done with where it is heard, and on its way elsewhere. The block confirms nothing."""
    quinn, node = town["quinn"].runtime, town.chain.node
    assert quinn is not None
    quinn.process.pause()  # so that one channel is quiet, and its session could be held
    node.chain.fee_estimates[1] = FEE_SAT_PER_KVB
    node.chain.mine(node.miner_script, raws=())
    await elapse(0.035)
