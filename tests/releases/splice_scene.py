"""Two nodes beside Alice's network: Uma has splices, a watchtower and stored settings; Vera is her peer."""

from guarded import TowerHost
from lsp_scene import miner
from town import Town, elapse

NAMES = ("uma", "vera")
TOWER = "tower"
CAPACITY_SAT, SPLICED_IN_SAT, SPLICED_OUT_SAT, ZERO_FEE_CAPACITY_SAT = 1_000_000, 500_000, 200_000, 300_000
SETTINGS = {"alias": "uma by command", "towers.feerate_per_kw": 12_000}
PREIMAGE = bytes([7]) * 32  # of the hold invoice that is paid across the pending splice
LONG_S = 86_400


async def start(town: Town) -> None:
    uma, vera = (town[name] for name in NAMES)
    features = {"splicing": True, "dual_funding": True, "zero_fee_commitments": True}
    bitcoind = {"wallet": "uma", "user": "uma"}  # a change of settings checks the whole configuration
    uma.settings = {"features": features, "wallet": {"kind": "builtin"}, "bitcoind": bitcoind}
    vera.settings = {"features": features, "channels": {"minimum_depth": 3, "to_self_delay": 100}}
    await uma.start()
    await vera.start()
    for amount in ("0.02", "0.03", "0.04"):
        miner(town, "sendtoaddress", (await uma.ask("newaddress"))["address"], amount)
    await vera.ask("connect", node_id=uma.node_id, address=uma.address, persistent=True)
    await vera.ask("open", node_id=uma.node_id, funding_sat=CAPACITY_SAT, channel_type="anchors")
    zero_fee = {"channel_type": "zero_fee_commitments", "announce": False}
    await vera.ask("open", node_id=uma.node_id, funding_sat=ZERO_FEE_CAPACITY_SAT, **zero_fee)


async def _spliced_channel_id(town: Town) -> str:
    channels = await town["uma"].ask("channels")
    return max(channels, key=lambda channel: channel["capacity_sat"])["channel_id"]


async def _pay(town: Town, payer: str, payee: str, amount_msat: int) -> None:
    invoice = await town[payee].ask("invoice", amount_msat=amount_msat)
    assert (await town[payer].ask("pay", bolt11=invoice["bolt11"]))["status"] == "settled"
    await elapse(0.5)


async def _is_backed_up(town: Town) -> bool:
    (tower,) = (await town["uma"].ask("towers"))["towers"]
    return tower["state"] == "ok" and not tower["backlog"]


async def trade(town: Town) -> None:
    """The tower gets some states, and is then down. Later blocks lock the splice."""
    uma = town["uma"]
    for key, value in SETTINGS.items():
        await uma.ask("setconfig", values={key: value})
    tower = await TowerHost(town, TOWER).start()
    await uma.ask("addtower", tower=tower.uri)
    await _pay(town, "vera", "uma", 400_000_000)
    await town.until(lambda: _is_backed_up(town), "the tower has every state", 120.0)
    tower.kill()
    await uma.ask("splice", channel_id=await _spliced_channel_id(town), amount_sat=SPLICED_IN_SAT)
    await _pay(town, "uma", "vera", 30_000_000)


async def leave_unconfirmed(town: Town) -> None:
    """A splice-out and its RBF, with an HTLC in the commitments of all three fundings."""
    uma, vera, channel_id = town["uma"], town["vera"], await _spliced_channel_id(town)
    await uma.ask("splice", channel_id=channel_id, amount_sat=-SPLICED_OUT_SAT)
    await uma.ask("bumpsplice", channel_id=channel_id)
    held = await uma.ask("invoice", amount_msat=350_000_000, hold=True, preimage=PREIMAGE.hex())
    vera.begin("pay", bolt11=held["bolt11"], timeout_s=LONG_S)
    await elapse(1.0)
    assert any(channel["received"] for channel in await uma.ask("channels"))


async def settle(town: Town) -> None:
    await town["uma"].ask("settle", preimage=PREIMAGE.hex())


async def go_on(town: Town) -> None:
    """The splice has locked, the settings hold, and the tower gets the states that waited for it."""
    uma = town["uma"]
    capacity_sat = CAPACITY_SAT + SPLICED_IN_SAT - SPLICED_OUT_SAT  # less the fee

    async def is_locked() -> bool:
        smaller, larger = sorted(await uma.ask("channels"), key=lambda channel: channel["capacity_sat"])
        is_resized = capacity_sat - 10_000 < larger["capacity_sat"] < capacity_sat
        return is_resized and larger["usable"] and smaller["usable"]

    await town.until(is_locked, "the splice-out has locked", 120.0)
    await _pay(town, "uma", "vera", 900_000_000)
    await _pay(town, "vera", "uma", 900_000_000)
    assert (await uma.ask("getinfo"))["alias"] == SETTINGS["alias"]
    tower = await TowerHost(town, TOWER).start()
    try:
        kept_states = tower.states
        await town.until(lambda: _is_backed_up(town), "the tower has every state", 600.0)
        (listed,) = (await uma.ask("towers", sessions=True))["towers"]
        assert 0 < kept_states < tower.states == listed["backed_up"]
        assert listed["missed"] == 0
        assert {session["feerate_per_kw"] for session in listed["sessions"]} == {12_000}
    finally:
        tower.kill()
