"""RPC: queries of blocks, UTXOs and the node, and invalidating blocks."""

from typing import Any

from lnsim.chain.keys import HRP, script_of
from lnsim.chain.rpc.errors import MISC, PARAMETER, RpcMethodError
from lnsim.chain.rpc.protocol import method
from lnsim.chain.rpc.render import REGTEST_DIFFICULTY, block_json, coin_json, header_json
from lnsim.chain.rpc.session import RpcContext
from lnsim.chain.rpc.values import block_of, hash_of, outpoint_of, show
from lnsim.chain.template import REGTEST_BITS, REGTEST_TARGET
from lnsim.chain.zmq_publisher import HIGH_WATER_MARK

PROTOCOL_VERSION = 70016
# Since release 31 taproot is no deployment of its own any more, but a rule from the first block on.
ALWAYS_CHECKED = ("P2SH", "WITNESS", "TAPROOT")
BURIED = {  # deployment: the height from which regtest has it, and the flag that enforces it
    "bip34": (1, None),
    "bip66": (1, "DERSIG"),
    "bip65": (1, "CHECKLOCKTIMEVERIFY"),
    "csv": (1, "CHECKSEQUENCEVERIFY"),
    "segwit": (0, "NULLDUMMY"),
}


@method
def getblockchaininfo(session: RpcContext) -> Any:
    tip = session.chain.tip
    return {
        "chain": "regtest",
        "blocks": tip.height,
        "headers": tip.height,
        "bestblockhash": show(tip.hash),
        "bits": f"{REGTEST_BITS:08x}",
        "target": f"{REGTEST_TARGET:064x}",
        "difficulty": REGTEST_DIFFICULTY,
        "time": tip.time_s,
        "mediantime": tip.median_time_s,
        "verificationprogress": 1,
        "initialblockdownload": False,
        "chainwork": f"{2 * (tip.height + 1):064x}",
        "size_on_disk": session.chain.ledger.size_bytes,
        "pruned": False,
        "warnings": [],
    }


@method
def getblockcount(session: RpcContext) -> Any:
    return session.chain.height


@method
def getbestblockhash(session: RpcContext) -> Any:
    return show(session.chain.tip.hash)


@method
def getblockhash(session: RpcContext, height: int) -> Any:
    if not 0 <= height <= session.chain.height:
        raise RpcMethodError(PARAMETER, "Block height out of range")
    return show(session.chain.ledger.active[height])


@method
def getblockheader(session: RpcContext, blockhash: str, verbose: bool = True) -> Any:
    block = block_of(session, blockhash, "hash")
    return header_json(session, block) if verbose else block.header.hex()


@method
def getblock(session: RpcContext, blockhash: str, verbosity: int | bool = 1) -> Any:
    block = block_of(session, blockhash)
    return block_json(session, block, int(verbosity)) if int(verbosity) else block.raw.hex()


@method
def getchaintips(session: RpcContext) -> Any:
    ledger = session.chain.ledger
    parents = {block.previous for block in ledger.blocks.values()}
    tips = [block for block in ledger.blocks.values() if block.hash not in parents]
    return [
        {
            "height": block.height,
            "hash": show(block.hash),
            "branchlen": _branch_length(session, block.hash),
            "status": "active" if ledger.is_active(block) else "valid-fork",
        }
        for block in {tip.hash: tip for tip in [*tips, ledger.tip]}.values()
    ]


@method
def gettxout(session: RpcContext, txid: str, n: int, include_mempool: bool = True) -> Any:
    coin = session.chain.coin((hash_of(txid, "txid"), n), with_mempool=include_mempool)
    return None if coin is None else coin_json(session, coin)


@method
def gettxspendingprevout(session: RpcContext, outputs: list[Any]) -> Any:
    if not outputs:
        raise RpcMethodError(PARAMETER, "Invalid parameter, outputs are missing")
    shown = []
    for output in outputs:
        txid, vout = outpoint_of(output)
        entry: dict[str, Any] = {"txid": show(txid), "vout": vout}
        if spender := session.chain.mempool.spenders.get((txid, vout)):
            entry["spendingtxid"] = show(spender)
        shown.append(entry)
    return shown


@method
def invalidateblock(session: RpcContext, blockhash: str) -> Any:
    block = block_of(session, blockhash)
    if block.height == 0:
        raise RpcMethodError(MISC, "the genesis block stays")
    session.chain.invalidate(block.hash)


@method
def reconsiderblock(session: RpcContext, blockhash: str) -> Any:
    session.chain.reconsider(block_of(session, blockhash).hash)


@method
def getnetworkinfo(session: RpcContext) -> Any:
    version = session.chain.mempool.policy.version
    return {
        "version": version * 10_000,
        "subversion": f"/Satoshi:{version}.0.0(embedded chain)/",
        "protocolversion": PROTOCOL_VERSION,
        "localrelay": True,
        "networkactive": False,
        "connections": 0,
        "relayfee": 0.00001,
        "incrementalfee": 0.00001,
        "networks": [],
        "localaddresses": [],
        "warnings": [],
    }


@method
def getindexinfo(session: RpcContext, index_name: str = "") -> Any:
    indexes = {"txindex": session.txindex, "basic block filter index": session.blockfilterindex}
    info = {"synced": True, "best_block_height": session.chain.height}
    return {name: info for name, is_on in indexes.items() if is_on and index_name in ("", name)}


@method
def getpeerinfo(session: RpcContext) -> Any:
    """Always empty: this chain has no peers."""
    return []


@method
def getdeploymentinfo(session: RpcContext, blockhash: str | None = None) -> Any:
    block = session.chain.tip if blockhash is None else block_of(session, blockhash)
    after = block.height + 1  # Core says what holds for the block that follows
    active = {name: after >= height for name, (height, _) in BURIED.items()}
    flags = [flag for name, (_, flag) in BURIED.items() if flag and active[name]]
    return {
        "hash": show(block.hash),
        "height": block.height,
        "script_flags": sorted([*ALWAYS_CHECKED, *flags]),
        "deployments": {
            name: {"type": "buried", "active": active[name], "height": height}
            for name, (height, _) in BURIED.items()
        },
    }


@method
def getzmqnotifications(session: RpcContext) -> Any:
    topics = ("pubhashblock", "pubhashtx", "pubrawblock", "pubrawtx", "pubsequence")
    return [
        {"type": topic, "address": address, "hwm": HIGH_WATER_MARK}
        for topic in topics
        for address in session.zmq_addresses
    ]


@method
def uptime(session: RpcContext) -> Any:
    return int(session.chain.now() - session.started_s)


@method
def validateaddress(session: RpcContext, address: str) -> Any:
    script = script_of(address)
    if script is None:
        return {"isvalid": False, "error_locations": [], "error": f"Not an address of {HRP}"}
    return {
        "isvalid": True,
        "address": address,
        "scriptPubKey": script.hex(),
        "isscript": len(script) == 34 or script[0] == 0xA9,
        "iswitness": script[0] in (0, 0x51),
    }


def _branch_length(session: RpcContext, block_hash: bytes) -> int:
    ledger, length = session.chain.ledger, 0
    block = ledger.blocks[block_hash]
    while not ledger.is_active(block):
        length += 1
        block = ledger.blocks[block.previous]
    return length
