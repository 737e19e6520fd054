"""Three nodes beside Alice's network: Ruth has the built-in wallet, offers and an LSP; Sam is her client; Tom pays."""

import json

import pytest
from town import Town, elapse

from lnsim.chain.rpc.protocol import call
from lnsim.peers.hub import MINER
from node.payment.lsps.rpc import MESSAGE_TYPE

NAMES = ("ruth", "sam", "tom")
LONG_S = 86_400
JIT_MSAT = 50_000_000
PREPAID = {
    "lsp_balance_sat": "500000",
    "client_balance_sat": "0",
    "required_channel_confirmations": 0,
    "funding_confirms_within_blocks": 6,
    "channel_expiry_blocks": 144,
    "announce_channel": False,
}


def miner(town: Town, method: str, *parameters):
    return call(town.chain.node.session(MINER), method, list(parameters))


async def start(town: Town) -> None:
    ruth, sam, tom = (town[name] for name in NAMES)
    ruth.settings = {"wallet": {"kind": "builtin"}, "lsp": {"lsps1": True, "lsps2": True, "valid_s": LONG_S}}
    await ruth.start()
    sam.settings = {"channels": {"minimum_depth": 3, "zero_conf_peers": [ruth.node_id]}}
    await sam.start()
    await tom.start()
    for address_type, amount in (("bech32", "0.05"), ("bech32", "0.03"), ("bech32m", "0.02")):
        address = (await ruth.ask("newaddress", address_type=address_type))["address"]
        miner(town, "sendtoaddress", address, amount)
    for other in (sam, tom):
        await other.ask("connect", node_id=ruth.node_id, address=ruth.address, persistent=True)
    await tom.ask("open", node_id=ruth.node_id, funding_sat=2_000_000, push_msat=500_000_000)


async def trade(town: Town) -> None:
    """Offers, refunds and orders, finished and open. Later blocks confirm the JIT channel and the withdrawal."""
    ruth, sam, tom = (town[name] for name in NAMES)
    offer = await ruth.ask("createoffer", amount_msat=700_000, description="tea", blinded=False)
    assert (await tom.ask("payoffer", offer=offer["bolt12"]))["status"] == "settled"
    await ruth.ask("createoffer", amount_msat=800_000, description="blinded", blinded=True)
    await ruth.ask("disableoffer", offer_id=(await ruth.ask("createoffer"))["offer_id"])
    paid = await ruth.ask("createrefund", amount_msat=300_000, description="paid", expiry_s=LONG_S)
    assert (await tom.ask("claimrefund", refund=paid["bolt12"]))["paid"]
    await ruth.ask("createrefund", amount_msat=400_000, description="open", expiry_s=LONG_S)
    terms = {"node_id": ruth.node_id, "amount_msat": JIT_MSAT, "max_fee_msat": 10_000_000, "expiry_s": LONG_S}
    bought = await sam.ask("lsp_invoice", description="bought", **terms)
    assert (await tom.ask("pay", bolt11=bought["bolt11"]))["status"] == "settled"
    await sam.ask("lsp_invoice", description="waiting", **terms)
    order = {"jsonrpc": "2.0", "id": "1", "method": "lsps1.create_order", "params": PREPAID}
    data = json.dumps(order).encode().hex()
    await tom.ask("sendmessage", node_id=ruth.node_id, message_type=MESSAGE_TYPE, data=data)
    await ruth.ask("withdraw", address=miner(town, "getnewaddress"), amount_sat=60_000, label="confirmed")
    await elapse(1.0)
    assert len(await ruth.ask("lsp_orders")) == 3


async def leave_unconfirmed(town: Town) -> None:
    """A deposit, a withdrawal and a leased UTXO."""
    ruth = town["ruth"]
    miner(town, "sendtoaddress", (await ruth.ask("newaddress"))["address"], "0.004")
    await ruth.ask("withdraw", address=miner(town, "getnewaddress"), amount_sat=70_000, label="unconfirmed")
    coin = min(await ruth.ask("coins"), key=lambda each: each["sat"])
    await ruth.ask("lease", coin=f"{coin['txid']}:{coin['output']}", holder="a tool", for_s=3_600)


async def go_on(town: Town) -> None:
    """What was open can be paid, what was paid is not paid again, and the wallet spends."""
    ruth, sam, tom = (town[name] for name in NAMES)

    async def usable() -> bool:
        return [channel["usable"] for channel in await ruth.ask("channels")] == [True, True]

    await town.until(usable, "Ruth's channels are back", 120.0)
    for offer in await ruth.ask("offers"):
        if offer["state"] == "active":
            assert (await tom.ask("payoffer", offer=offer["bolt12"]))["status"] == "settled"
    assert sorted(offer["payments"] for offer in await ruth.ask("offers")) == [0, 1, 2]
    refunds = {each["description"]: each["bolt12"] for each in await ruth.ask("refunds")}
    assert (await tom.ask("claimrefund", refund=refunds["open"]))["paid"]
    with pytest.raises(tom.program.Refused, match="is paid"):
        await tom.ask("claimrefund", refund=refunds["paid"])
    (waiting,) = [each for each in await sam.ask("invoices") if each["description"] == "waiting"]
    assert (await tom.ask("pay", bolt11=waiting["bolt11"]))["status"] == "settled"
    await elapse(1.0)
    assert sorted(order["state"] for order in await ruth.ask("lsp_orders")) == ["paid", "paid", "waiting"]
    await ruth.ask("withdraw", address=miner(town, "getnewaddress"), amount_sat=5_000_000)
