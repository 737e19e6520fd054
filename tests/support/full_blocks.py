"""Miners of a `Rig` who take only packages that pay the ledger's feerate, and an HTLC that has to get past them."""

from ledgers import sat

from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS

HTLC_SAT = 900_000
ROUNDING = 0.98


def raw(ledger, txid):
    return bytes.fromhex(ledger.rpc("getrawtransaction", txid))


def _block(ledger):
    entries, taken = ledger.rpc("getrawmempool", True), {}

    def package(txid):
        parents = (each for each in entries[txid]["depends"] if each not in taken)
        return {name: entry for parent in parents for name, entry in package(parent).items()} | {
            txid: entries[txid]
        }

    def surplus_sat(found):
        price = ROUNDING * ledger.sat_per_vbyte
        return sum(sat(each["fees"]["base"]) - price * each["vsize"] for each in found.values())

    def feerate(found):
        return surplus_sat(found) / sum(each["vsize"] for each in found.values())

    while (best := max(map(package, entries.keys() - taken.keys()), key=feerate, default=None)) and feerate(
        best
    ) >= 0:
        taken |= best
    return [raw(ledger, txid) for txid in taken]


async def full_blocks(rig, count=1):
    for _ in range(count):
        if relay := getattr(rig.ledger, "relay", None):
            relay()
        rig.ledger.mine_only(*_block(rig.ledger))
        await rig.seen()


async def owed_soon(rig, amount_sat=HTLC_SAT):
    """Two blocks before we force-close for an HTLC that Alice owes. Returns its expiry."""
    expiry = await rig.owed_by_alice(1, amount_sat)
    await rig.mine(expiry - CLOSE_FOR_FULFILLED_BLOCKS - 2 - rig.height)
    await rig.seen()
    return expiry


async def claimed_in_time(rig, expiry):
    while rig.height < expiry:
        await full_blocks(rig)
        if await rig.claims("htlc_delayed"):
            return True
    return False


async def deposit(rig, *utxos_sat):
    """In a block that has nothing else."""
    amounts = {(await rig.ask("newaddress"))["address"]: each / 1e8 for each in utxos_sat}
    rig.ledger.mine_only(raw(rig.ledger, rig.ledger.rpc("sendmany", "", amounts)))
    await rig.seen()


async def withdraw_all(rig, address):
    """At 1 sat/vB."""
    return (await rig.ask("withdraw", address=address, feerate_per_kw=253))["txid"]
