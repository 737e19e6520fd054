"""Blocks, and notifications of confirmations and spends, for which it reads each block from the client's height hint on."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from typing import NamedTuple

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.handlers.request_fields import sized
from lndapi.node import HandlerContext
from lndapi.protos import chainkit_pb2 as kit
from lndapi.protos import chainnotifier_pb2 as notifier
from node.bitcoin.block import HEADER_SIZE, ChainTransaction, parse_block
from node.schema.status import BlockInfo

MAX_HINT_BLOCKS = 4_032  # four weeks, each of whose blocks is read and parsed
MAX_CONFIRMATIONS = 144  # LND's limit, and the depth at which it stops watching for a reorg


class MinedTransaction(NamedTuple):
    tx: ChainTransaction
    position: int
    block: BlockInfo
    raw_block: bytes


@serve("chainrpc.ChainKit.GetBestBlock")
async def get_best_block(node: HandlerContext, _: kit.GetBestBlockRequest) -> kit.GetBestBlockResponse:
    tip = await node.api.block()
    return kit.GetBestBlockResponse(block_hash=_hash(tip), block_height=tip["height"])


@serve("chainrpc.ChainKit.GetBlockHash", reads="block_height")
async def get_block_hash(node: HandlerContext, request: kit.GetBlockHashRequest) -> kit.GetBlockHashResponse:
    return kit.GetBlockHashResponse(block_hash=_hash(await node.api.block(height=request.block_height)))


@serve("chainrpc.ChainKit.GetBlock", reads="block_hash")
async def get_block(node: HandlerContext, request: kit.GetBlockRequest) -> kit.GetBlockResponse:
    return kit.GetBlockResponse(raw_block=await _raw(node, sized(request.block_hash[::-1])))


@serve("chainrpc.ChainKit.GetBlockHeader", reads="block_hash")
async def get_block_header(
    node: HandlerContext, request: kit.GetBlockHeaderRequest
) -> kit.GetBlockHeaderResponse:
    raw = await _raw(node, sized(request.block_hash[::-1]))
    return kit.GetBlockHeaderResponse(raw_block_header=raw[:HEADER_SIZE])


def _hash(block: BlockInfo) -> bytes:
    return bytes.fromhex(block["hash"])[::-1]


async def _raw(node: HandlerContext, block_hash: str) -> bytes:
    return bytes.fromhex((await node.api.block(block_hash=block_hash, raw=True))["raw"] or "")


@serve(
    "chainrpc.ChainNotifier.RegisterConfirmationsNtfn",
    reads="txid script num_confs height_hint include_block",
)
async def register_confirmations_ntfn(
    node: HandlerContext, request: notifier.ConfRequest
) -> AsyncIterator[notifier.ConfEvent]:
    """Of the transaction with this txid and output script. With a txid of zeros, of the first that pays the script."""
    if not request.script:
        raise request_error("an output script must be provided")
    if not 0 < request.num_confs <= MAX_CONFIRMATIONS:
        raise request_error(f"number of confirmations must be between 1 and {MAX_CONFIRMATIONS}")

    def matches(tx: ChainTransaction) -> bool:
        is_named = tx.txid == request.txid or not any(request.txid)
        return is_named and any(output.script == request.script for output in tx.outputs)

    async with aclosing(_watch(node, matches, request.height_hint, request.num_confs)) as changes:
        async for mined in changes:
            if mined is None:
                yield notifier.ConfEvent(reorg=notifier.Reorg())
                continue
            details = notifier.ConfDetails(
                raw_tx=mined.tx.raw,
                block_hash=_hash(mined.block),
                block_height=mined.block["height"],
                tx_index=mined.position,
                raw_block=mined.raw_block if request.include_block else b"",
            )
            yield notifier.ConfEvent(conf=details)


@serve(
    "chainrpc.ChainNotifier.RegisterSpendNtfn",
    reads="outpoint height_hint",
    hints={"script": "the outpoint identifies the output"},
)
async def register_spend_ntfn(
    node: HandlerContext, request: notifier.SpendRequest
) -> AsyncIterator[notifier.SpendEvent]:
    if not any(request.outpoint.hash):
        raise LndError(
            GrpcCode.UNIMPLEMENTED, "outpoint: a spend is not found by its script alone; name the outpoint"
        )
    outpoint = bytes.fromhex(sized(request.outpoint.hash)), request.outpoint.index

    def matches(tx: ChainTransaction) -> bool:
        return any(spend.outpoint == outpoint for spend in tx.inputs)

    async with aclosing(_watch(node, matches, request.height_hint, 1)) as changes:
        async for mined in changes:
            if mined is None:
                yield notifier.SpendEvent(reorg=notifier.Reorg())
                continue
            details = notifier.SpendDetails(
                spending_outpoint=request.outpoint,
                raw_spending_tx=mined.tx.raw,
                spending_tx_hash=mined.tx.txid,
                spending_input_index=[spend.outpoint for spend in mined.tx.inputs].index(outpoint),
                spending_height=mined.block["height"],
            )
            yield notifier.SpendEvent(spend=details)


async def _watch(
    node: HandlerContext, matches: Callable[[ChainTransaction], bool], height_hint: int, depth: int
) -> AsyncGenerator[MinedTransaction | None]:
    """Yield the first match once it has `depth` confirmations, and None if a reorg then removes it. Raises LndError."""
    if not height_hint:
        raise request_error("a height hint greater than 0 must be provided")
    async with node.news.listen("block") as events:
        tip = await node.api.block()
        if height_hint < (lowest := tip["height"] - MAX_HINT_BLOCKS):
            raise request_error(
                f"height_hint: {height_hint} is over {MAX_HINT_BLOCKS} blocks old; use {lowest} or later"
            )
        last = (await node.api.block(height=min(height_hint - 1, tip["height"])))["hash"]
        mined, is_reported = None, False
        while True:
            while blocks := await node.api.blocks(after=last):
                for block in blocks:
                    last = block["hash"]
                    if mined is not None and block["height"] <= mined.block["height"]:
                        if is_reported:
                            yield None
                        mined, is_reported = None, False
                    mined = mined or await _search(node, block, matches)
                    confirmations = 0 if mined is None else block["height"] - mined.block["height"] + 1
                    if confirmations >= depth and not is_reported:
                        is_reported = True
                        yield mined
                    if confirmations > MAX_CONFIRMATIONS:
                        return
            await anext(events)


async def _search(
    node: HandlerContext, block: BlockInfo, matches: Callable[[ChainTransaction], bool]
) -> MinedTransaction | None:
    raw = await _raw(node, block["hash"])
    txs = (await asyncio.to_thread(parse_block, raw)).transactions
    return next((MinedTransaction(tx, n, block, raw) for n, tx in enumerate(txs) if matches(tx)), None)
