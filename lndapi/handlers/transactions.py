"""The wallet's transactions and their labels."""

import asyncio
from collections.abc import AsyncIterator, Sequence

from lndapi.calls import serve
from lndapi.errors import request_error
from lndapi.handlers import spending
from lndapi.node import HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import walletkit_pb2 as kit
from node.schema.transactions import OutputInfo, TransactionDetails, TransactionInfo

MAX_OUTPUTS = 10_000  # of the newest transactions, which are all that the node lists
WATCHED_OUTPUTS = 1_000  # by a subscription
DETAILED_AT_ONCE = 200
LOOK_S = 2.0
UNCONFIRMED = 1 << 31  # as a height, above all blocks
SWEEP = "0:sweep"
SCRIPT_TYPES = {  # by size and first bytes
    (22, "0014"): ln.SCRIPT_TYPE_WITNESS_V0_PUBKEY_HASH,
    (34, "0020"): ln.SCRIPT_TYPE_WITNESS_V0_SCRIPT_HASH,
    (34, "5120"): ln.SCRIPT_TYPE_WITNESS_V1_TAPROOT,
    (23, "a914"): ln.SCRIPT_TYPE_SCRIPT_HASH,
    (25, "76a9"): ln.SCRIPT_TYPE_PUBKEY_HASH,
}
OP_RETURN = "6a"
UNUSED_IN_LND = "a subscription has no range, in LND either"


@serve(
    "lnrpc.Lightning.GetTransactions", reads="start_height end_height account index_offset max_transactions"
)
async def get_transactions(node: HandlerContext, request: ln.GetTransactionsRequest) -> ln.TransactionDetails:
    """Indexes count from `start_height` towards `end_height`; a page has its newest transaction first."""
    spending.check_account(request.account)
    start = UNCONFIRMED if request.start_height < 0 else request.start_height
    end = UNCONFIRMED if request.end_height <= 0 else request.end_height
    found = [each for each in await _listed(node) if min(start, end) <= _height(each) <= max(start, end)]
    if start > end:
        found.reverse()
    first = request.index_offset
    page = found[first:][: request.max_transactions or None]
    if not page:
        return ln.TransactionDetails()
    transactions = await _detailed(node, page, await channel_labels(node))
    return ln.TransactionDetails(
        transactions=transactions, first_index=first, last_index=first + len(page) - 1
    )


@serve("walletrpc.WalletKit.GetTransaction", reads="txid")
async def get_transaction(node: HandlerContext, request: kit.GetTransactionRequest) -> ln.Transaction:
    if not request.txid:
        raise request_error("must provide a transaction hash")
    found = await _transaction(node, request.txid.lower())
    if found is None:
        raise request_error(f"can not find transaction: txid {request.txid}")
    return found


@serve("walletrpc.WalletKit.RemoveTransaction", reads="txid")
async def remove_transaction(
    node: HandlerContext, request: kit.GetTransactionRequest
) -> kit.RemoveTransactionResponse:
    """Only a withdrawal that has left the mempool."""
    if not request.txid:
        raise request_error("must provide a transaction hash")
    named = f"transaction with txid={request.txid:.64}"
    if (found := await _transaction(node, request.txid)) is None:
        raise request_error(f"{named} not found in the internal wallet store")
    if (depth := found.num_confirmations) > 0:
        raise request_error(f"{named} is already confirmed (numConfs={depth}) cannot be removed")
    await node.api.abandon(txid=request.txid)
    return kit.RemoveTransactionResponse(status="Successfully removed transaction")


async def _transaction(node: HandlerContext, txid: str) -> ln.Transaction | None:
    found = [each for each in await _listed(node) if each["txid"] == txid]
    return next(iter(await _detailed(node, found, await channel_labels(node))), None) if found else None


@serve(
    "lnrpc.Lightning.SubscribeTransactions",
    reads="account",
    hints=dict.fromkeys(("start_height", "end_height", "index_offset", "max_transactions"), UNUSED_IN_LND),
)
async def subscribe_transactions(
    node: HandlerContext, request: ln.GetTransactionsRequest
) -> AsyncIterator[ln.Transaction]:
    """Stream each transaction when the wallet first sees it, and when it confirms."""
    spending.check_account(request.account)
    known = {each["txid"]: each["block_hash"] for each in await _listed(node, WATCHED_OUTPUTS)}
    while True:
        await asyncio.sleep(LOOK_S)
        listed = await _listed(node, WATCHED_OUTPUTS)
        if news := [each for each in listed if known.get(each["txid"], "") != each["block_hash"]]:
            for transaction in reversed(await _detailed(node, news, await channel_labels(node))):
                yield transaction
        known = {each["txid"]: each["block_hash"] for each in listed}


@serve("walletrpc.WalletKit.ListSweeps", reads="verbose start_height")
async def list_sweeps(node: HandlerContext, request: kit.ListSweepsRequest) -> kit.ListSweepsResponse:
    labels, start = (
        await channel_labels(node),
        UNCONFIRMED if request.start_height < 0 else request.start_height,
    )
    found = [
        each for each in await _listed(node) if labels.get(each["txid"]) == SWEEP and _height(each) >= start
    ]
    if not request.verbose:
        txids = kit.ListSweepsResponse.TransactionIDs(transaction_ids=[each["txid"] for each in found])
        return kit.ListSweepsResponse(transaction_ids=txids)
    details = ln.TransactionDetails(transactions=await _detailed(node, found, labels))
    return kit.ListSweepsResponse(transaction_details=details)


@serve("walletrpc.WalletKit.LabelTransaction", reads="txid label overwrite")
async def label_transaction(
    node: HandlerContext, request: kit.LabelTransactionRequest
) -> kit.LabelTransactionResponse:
    if not (label := spending.label(request.label)):
        raise request_error("cannot label transaction with empty label")
    if len(request.txid) != 32:
        raise request_error(f"invalid hash length of {len(request.txid)}, want 32")
    known = await _transaction(node, request.txid[::-1].hex())
    if known is None:
        raise request_error("cannot label transaction not known to wallet")
    if known.label and not request.overwrite:
        raise request_error("transaction already labelled")
    await node.api.label(txid=known.tx_hash, label=label, overwrite=request.overwrite)
    return kit.LabelTransactionResponse(status=f"transaction label '{label}' added")


@serve("walletrpc.WalletKit.PublishTransaction", reads="tx_hex label")
async def publish_transaction(node: HandlerContext, request: kit.Transaction) -> kit.PublishResponse:
    """`tx_hex` holds raw bytes, despite its name."""
    if not request.tx_hex:
        raise request_error("must provide a transaction to publish")
    await node.api.broadcast(tx=request.tx_hex.hex(), label=spending.label(request.label))
    return kit.PublishResponse()


async def _listed(node: HandlerContext, count: int = MAX_OUTPUTS) -> list[TransactionInfo]:
    """Oldest first, without those that were replaced."""
    listed = reversed(await node.api.transactions(count=count))
    return sorted((each for each in listed if not each["replaced"]), key=_height)


def _height(entry: TransactionInfo) -> int:
    return entry["block_height"] or UNCONFIRMED


async def channel_labels(node: HandlerContext) -> dict[str, str]:
    """LND's labels for channel transactions, by txid. Accounting tools parse them."""
    labels = {}
    for view in await node.api.channeldetails(closed=True):
        number, close = short_channel_id(view["short_channel_id"]), view["close"]
        suffix = f":shortchanid-{number}" if number else ""
        if view["is_opener"] and view["funding_txid"]:
            labels[view["funding_txid"]] = f"0:openchannel{suffix}"
        if close:
            if close["txid"]:
                labels[close["txid"]] = f"0:closechannel{suffix}"
            sweeps = [each["spending_txid"] for each in close["outputs"] if each["outcome"] != "peer"]
            sweeps += [each["txid"] for each in close["sweeps"]]
            labels |= {txid: SWEEP for txid in sweeps if txid}
    return labels


async def _detailed(
    node: HandlerContext, entries: Sequence[TransactionInfo], labels: dict[str, str]
) -> list[ln.Transaction]:
    """Newest first."""
    by_txid, found = {each["txid"]: each for each in entries}, []
    for at in range(0, len(entries), DETAILED_AT_ONCE):
        txids = [each["txid"] for each in entries[at : at + DETAILED_AT_ONCE]]
        found += [
            _shown(by_txid[each["txid"]], each, labels)
            for each in await node.api.transactiondetails(txids=txids)
        ]
    return sorted(found, key=lambda each: each.num_confirmations)


def _shown(view: TransactionInfo, details: TransactionDetails, labels: dict[str, str]) -> ln.Transaction:
    inputs, outputs = details["inputs"], details["outputs"]
    spent_sat = sum(each["sat"] or 0 for each in inputs)
    is_ours = all(each["ours"] for each in inputs)  # else the fee is not known
    return ln.Transaction(
        tx_hash=view["txid"],
        amount=sum(each["sat"] for each in outputs if each["ours"]) - spent_sat,
        num_confirmations=view["confirmations"],
        block_hash=view["block_hash"] or "",
        block_height=view["block_height"] or 0,
        time_stamp=view["time_s"],
        total_fees=spent_sat - sum(each["sat"] for each in outputs) if is_ours else 0,
        dest_addresses=[each["address"] for each in outputs if each["address"]],
        output_details=[_output(index, each) for index, each in enumerate(outputs)],
        raw_tx_hex=details["tx"],
        label=view["label"] or labels.get(view["txid"], "external" if is_ours else ""),
        previous_outpoints=[
            ln.PreviousOutPoint(outpoint=each["outpoint"], is_our_output=each["ours"]) for each in inputs
        ],
    )


def _output(index: int, view: OutputInfo) -> ln.OutputDetail:
    script = view["script"]
    other = ln.SCRIPT_TYPE_WITNESS_UNKNOWN if view["address"] else ln.SCRIPT_TYPE_NON_STANDARD
    other = ln.SCRIPT_TYPE_NULLDATA if script.startswith(OP_RETURN) else other
    return ln.OutputDetail(
        output_type=SCRIPT_TYPES.get((len(script) // 2, script[:4]), other),
        address=view["address"] or "",
        pk_script=script,
        output_index=index,
        amount=view["sat"],
        is_our_address=view["ours"],
    )
