"""The wallet: its coins, and what changed them."""

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.handlers import spending
from lndapi.node import Node, View
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import walletkit_pb2

MAX_OUTPUTS = 10_000  # of the transactions in one answer
NO_BLOCK = 1 << 32  # above all heights
SCRIPTS = {22: ln.WITNESS_PUBKEY_HASH, 34: ln.TAPROOT_PUBKEY}  # by their size


@serve("lnrpc.Lightning.WalletBalance")
async def wallet_balance(node: Node, _: ln.WalletBalanceRequest) -> ln.WalletBalanceResponse:
    wallet = await node.ask("wallet")
    confirmed, unconfirmed = wallet["confirmed_sat"], wallet["unconfirmed_sat"]
    return ln.WalletBalanceResponse(
        total_balance=confirmed + unconfirmed,
        confirmed_balance=confirmed,
        unconfirmed_balance=unconfirmed,
        reserved_balance_anchor_chan=wallet["kept_for_closes_sat"],
        account_balance={
            "default": ln.WalletAccountBalance(confirmed_balance=confirmed, unconfirmed_balance=unconfirmed)
        },
    )


@serve("lnrpc.Lightning.NewAddress", reads="type")
async def new_address(node: Node, request: ln.NewAddressRequest) -> ln.NewAddressResponse:
    """Of the kind that bitcoind's wallet makes, by default with a witness."""
    if request.type in (ln.NESTED_PUBKEY_HASH, ln.UNUSED_NESTED_PUBKEY_HASH):
        raise Failed(Code.UNIMPLEMENTED, "type: the wallet has no nested addresses")
    return ln.NewAddressResponse(address=(await node.ask("newaddress"))["address"])


@serve("walletrpc.WalletKit.NextAddr")
async def next_addr(node: Node, _: walletkit_pb2.AddrRequest) -> walletkit_pb2.AddrResponse:
    return walletkit_pb2.AddrResponse(addr=(await node.ask("newaddress"))["address"])


@serve(
    "lnrpc.Lightning.SendCoins",
    reads="addr amount send_all sat_per_vbyte sat_per_byte outpoints min_confs",
    hints={"target_conf": "the node estimates the feerate for its own target"},
)
async def send_coins(node: Node, request: ln.SendCoinsRequest) -> ln.SendCoinsResponse:
    """Never those that closes need."""
    spending.check_min_confs(request.min_confs)
    more = spending.rate(request.sat_per_vbyte, request.sat_per_byte) | spending.coins(request.outpoints)
    if not request.send_all:
        more["amount_sat"] = request.amount
    if request.amount < 0 or (request.send_all and request.amount):
        raise wrong("amount: what is to be sent; or send_all without one")
    sent = await node.ask("withdraw", address=request.addr, **more)
    return ln.SendCoinsResponse(txid=sent["txid"])


@serve("walletrpc.WalletKit.EstimateFee", reads="conf_target")
async def estimate_fee(
    node: Node, request: walletkit_pb2.EstimateFeeRequest
) -> walletkit_pb2.EstimateFeeResponse:
    asked = await node.ask("feerate", blocks=request.conf_target)
    return walletkit_pb2.EstimateFeeResponse(
        sat_per_kw=asked["feerate_per_kw"], min_relay_fee_sat_per_kw=asked["least_per_kw"]
    )


@serve("lnrpc.Lightning.GetTransactions", reads="start_height end_height index_offset max_transactions")
async def get_transactions(node: Node, request: ln.GetTransactionsRequest) -> ln.TransactionDetails:
    """The newest first; without an `end_height`, or with -1, those too that no block has."""
    last = request.end_height if request.end_height > 0 else NO_BLOCK
    found = [
        _transaction(view)
        for view in await node.ask("transactions", count=MAX_OUTPUTS)
        if view["confirmations"] >= 0 and request.start_height <= (view["block_height"] or NO_BLOCK) <= last
    ]
    first, most = request.index_offset, request.max_transactions or MAX_OUTPUTS
    return ln.TransactionDetails(transactions=tuple(found[first : first + most]))


def _transaction(view: View) -> ln.Transaction:
    return ln.Transaction(
        tx_hash=view["txid"],
        amount=view["sat"],
        num_confirmations=view["confirmations"],
        block_hash=view["block_hash"] or "",
        block_height=view["block_height"] or 0,
        time_stamp=view["time_s"],
        total_fees=view["fee_sat"],
        dest_addresses=tuple(view["addresses"]),
    )


@serve("lnrpc.Lightning.ListUnspent", reads="min_confs max_confs")
async def list_unspent(node: Node, request: ln.ListUnspentRequest) -> ln.ListUnspentResponse:
    return ln.ListUnspentResponse(utxos=await _utxos(node, request))


@serve("walletrpc.WalletKit.ListUnspent", reads="min_confs max_confs")
async def wallet_list_unspent(
    node: Node, request: walletkit_pb2.ListUnspentRequest
) -> walletkit_pb2.ListUnspentResponse:
    return walletkit_pb2.ListUnspentResponse(utxos=await _utxos(node, request))


async def _utxos(
    node: Node, request: ln.ListUnspentRequest | walletkit_pb2.ListUnspentRequest
) -> list[ln.Utxo]:
    most = request.max_confs or float("inf")
    return [
        ln.Utxo(
            address_type=SCRIPTS.get(len(view["script"]) // 2, ln.NESTED_PUBKEY_HASH),
            address=view["address"],
            amount_sat=view["sat"],
            pk_script=view["script"],
            outpoint=ln.OutPoint(
                txid_bytes=bytes.fromhex(view["txid"])[::-1],
                txid_str=view["txid"],
                output_index=view["output"],
            ),
            confirmations=view["confirmations"],
        )
        for view in await node.ask("coins")
        if request.min_confs <= view["confirmations"] <= most
    ]
