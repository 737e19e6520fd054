"""The wallet: its balance, addresses and UTXOs, and sending from it."""

import asyncio
import secrets
from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TypedDict

import wallycore as wally

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, NodeRefusedError, request_error
from lndapi.handlers import spending
from lndapi.handlers.spending import ACCOUNT, check_account
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import walletkit_pb2 as kit
from node.bitcoin.addresses import address_of
from node.bitcoin.psbt import TX_VERSION
from node.bitcoin.psbt_editor import Psbt
from node.bitcoin.transaction import Transaction, TxOut
from node.schema.wallet import AccountInfo, AddressInfo, AddressType, CoinInfo

BECH32: AddressType = "bech32"
BECH32M: AddressType = "bech32m"
NESTED: AddressType = "p2sh-segwit"
NEW_TYPES = {ln.WITNESS_PUBKEY_HASH: BECH32, ln.NESTED_PUBKEY_HASH: NESTED, ln.TAPROOT_PUBKEY: BECH32M}
UNUSED_TYPES = {
    ln.UNUSED_WITNESS_PUBKEY_HASH: BECH32,
    ln.UNUSED_NESTED_PUBKEY_HASH: NESTED,
    ln.UNUSED_TAPROOT_PUBKEY: BECH32M,
}
# In the order of their BIPs, as LND lists accounts. "Hybrid": nested addresses, with native SegWit change.
ACCOUNT_TYPES = {
    NESTED: kit.HYBRID_NESTED_WITNESS_PUBKEY_HASH,
    BECH32: kit.WITNESS_PUBKEY_HASH,
    BECH32M: kit.TAPROOT_PUBKEY,
}
KIT_TYPES = {kind: name for name, kind in ACCOUNT_TYPES.items()} | {kit.NESTED_WITNESS_PUBKEY_HASH: NESTED}
UTXO_TYPES = {22: ln.WITNESS_PUBKEY_HASH, 23: ln.NESTED_PUBKEY_HASH, 34: ln.TAPROOT_PUBKEY}  # by script size
LEASE_ID_SIZE, LEASE_S, MAX_LEASE_S = 32, 600, 100 * 365 * 86_400
SEND_FIELDS = "target_conf sat_per_vbyte sat_per_byte label min_confs spend_unconfirmed"
SEND_S = 180.0
RESERVE_PER_CHANNEL_SAT, MAX_RESERVE_SAT = 10_000, 100_000  # the node's, and LND's
ANY_DEPTH = 1 << 31
DUST_SAT = 294  # of a P2WPKH output, the lowest


class WithdrawArguments(TypedDict):
    """Arguments of the node's `withdraw` and `withdrawmany`."""

    feerate_per_kw: int | None
    min_confirmations: int
    label: str


@serve("lnrpc.Lightning.WalletBalance", reads="account min_confs")
async def wallet_balance(node: HandlerContext, request: ln.WalletBalanceRequest) -> ln.WalletBalanceResponse:
    check_account(request.account)
    wallet, coins = await node.api.wallet(), await node.api.coins()
    free = [each for each in coins if not each["lease"]]
    total = sum(each["sat"] for each in free)
    confirmed = sum(each["sat"] for each in free if each["confirmations"] >= max(1, request.min_confs))
    account = ln.WalletAccountBalance(confirmed_balance=confirmed, unconfirmed_balance=total - confirmed)
    return ln.WalletBalanceResponse(
        total_balance=total,
        confirmed_balance=confirmed,
        unconfirmed_balance=total - confirmed,
        locked_balance=sum(each["sat"] for each in coins) - total,
        reserved_balance_anchor_chan=wallet["kept_for_closes_sat"],
        account_balance={ACCOUNT: account},
    )


@serve("walletrpc.WalletKit.RequiredReserve", reads="additional_public_channels")
async def required_reserve(
    node: HandlerContext, request: kit.RequiredReserveRequest
) -> kit.RequiredReserveResponse:
    kept_sat = (await node.api.wallet())["kept_for_closes_sat"]
    more_sat = request.additional_public_channels * RESERVE_PER_CHANNEL_SAT
    return kit.RequiredReserveResponse(required_reserve=min(kept_sat + more_sat, MAX_RESERVE_SAT))


@serve("lnrpc.Lightning.NewAddress", reads="type account")
async def new_address(node: HandlerContext, request: ln.NewAddressRequest) -> ln.NewAddressResponse:
    check_account(request.account)
    kind = (NEW_TYPES | UNUSED_TYPES)[request.type]
    made = await node.api.newaddress(address_type=kind, unused=request.type in UNUSED_TYPES)
    return ln.NewAddressResponse(address=made["address"])


@serve("walletrpc.WalletKit.NextAddr", reads="account type change")
async def next_addr(node: HandlerContext, request: kit.AddrRequest) -> kit.AddrResponse:
    check_account(request.account)
    if request.type == kit.HYBRID_NESTED_WITNESS_PUBKEY_HASH:
        raise request_error("invalid address type for next address: HYBRID_NESTED_WITNESS_PUBKEY_HASH")
    made = await node.api.newaddress(address_type=KIT_TYPES.get(request.type, BECH32), change=request.change)
    return kit.AddrResponse(addr=made["address"])


@serve("walletrpc.WalletKit.ListAccounts", reads="name address_type")
async def list_accounts(node: HandlerContext, request: kit.ListAccountsRequest) -> kit.ListAccountsResponse:
    check_account(request.name, "name")
    wanted = KIT_TYPES.get(request.address_type)
    return kit.ListAccountsResponse(
        accounts=[
            kit.Account(
                name=ACCOUNT,
                address_type=ACCOUNT_TYPES[each["address_type"]],
                extended_public_key=each["xpub"],
                master_key_fingerprint=bytes.fromhex(each["fingerprint"]),
                derivation_path=each["path"],
                external_key_count=each["receive_keys"],
                internal_key_count=each["change_keys"],
            )
            for each in await _accounts(node)
            if wanted in (None, each["address_type"])
        ]
    )


async def _accounts(node: HandlerContext) -> list[AccountInfo]:
    return sorted(await node.api.accounts(), key=lambda each: list(ACCOUNT_TYPES).index(each["address_type"]))


@serve(
    "walletrpc.WalletKit.ListAddresses",
    reads="account_name",
    hints={"show_custom_accounts": "the wallet has no other accounts"},
)
async def list_addresses(
    node: HandlerContext, request: kit.ListAddressesRequest
) -> kit.ListAddressesResponse:
    """Of change addresses, only those that hold funds."""
    check_account(request.account_name, "account_name")
    network, addresses = (await node.api.getinfo())["network"], await node.api.addresses()
    found = [
        await asyncio.to_thread(_with_addresses, each, addresses, network) for each in await _accounts(node)
    ]
    return kit.ListAddressesResponse(account_with_addresses=found)


def _with_addresses(
    account: AccountInfo, addresses: list[AddressInfo], network: str
) -> kit.AccountWithAddresses:
    keys = {address_of(script, network): (path, key) for path, key, script in _derived(account)}
    shown = kit.AccountWithAddresses(
        name=ACCOUNT, address_type=ACCOUNT_TYPES[account["address_type"]], derivation_path=account["path"]
    )
    for each in addresses:
        if _address_type(each["address"]) == account["address_type"]:
            path, key = keys.get(each["address"], ("", b""))  # imported, or of an earlier account
            shown.addresses.add(
                address=each["address"],
                is_internal=each["change"],
                balance=each["sat"],
                derivation_path=path,
                public_key=key,
            )
    return shown


def _derived(account: AccountInfo) -> Iterator[tuple[str, bytes, bytes]]:
    """Path, public key and script of each key that the account has handed out."""
    root, public = wally.bip32_key_from_base58(account["xpub"]), wally.BIP32_FLAG_KEY_PUBLIC
    for chain, count in enumerate((account["receive_keys"], account["change_keys"])):
        parent = wally.bip32_key_from_parent(root, chain, public)
        for index in range(count):
            key = bytes(wally.bip32_key_get_pub_key(wally.bip32_key_from_parent(parent, index, public)))
            yield f"{account['path']}/{chain}/{index}", key, _script(account["address_type"], key)


def _script(address_type: str, key: bytes) -> bytes:
    if address_type == BECH32M:
        return bytes(wally.scriptpubkey_p2tr_from_bytes(key, 0))
    program = wally.witness_program_from_bytes(key, wally.WALLY_SCRIPT_HASH160)
    is_nested = address_type == NESTED
    return bytes(
        wally.scriptpubkey_p2sh_from_bytes(program, wally.WALLY_SCRIPT_HASH160) if is_nested else program
    )


def _address_type(address: str) -> str | None:
    if address.startswith(("bc1", "tb1", "bcrt1")):
        return BECH32M if address.partition("1")[2].startswith("p") else BECH32
    return NESTED if address.startswith(("2", "3")) else None


@serve("lnrpc.Lightning.ListUnspent", reads="min_confs max_confs account")
async def list_unspent(node: HandlerContext, request: ln.ListUnspentRequest) -> ln.ListUnspentResponse:
    """LND takes a `max_confs` of 0 literally here. Clients that leave it out with `min_confs` mean no limit."""
    check_account(request.account)
    most = request.max_confs or (ANY_DEPTH if request.min_confs else 0)
    return ln.ListUnspentResponse(utxos=await _utxos(node, request.min_confs, most))


@serve("walletrpc.WalletKit.ListUnspent", reads="min_confs max_confs account unconfirmed_only")
async def kit_list_unspent(node: HandlerContext, request: kit.ListUnspentRequest) -> kit.ListUnspentResponse:
    check_account(request.account)
    if request.unconfirmed_only and (request.min_confs or request.max_confs):
        raise request_error("min_confs and max_confs must be zero if unconfirmed_only is true")
    most = 0 if request.unconfirmed_only else request.max_confs or ANY_DEPTH
    return kit.ListUnspentResponse(utxos=await _utxos(node, request.min_confs, most))


async def _utxos(node: HandlerContext, least: int, most: int) -> list[ln.Utxo]:
    if least < 0:
        raise request_error("min confirmations must be >= 0")
    if least > most:
        raise request_error("max confirmations must be >= min confirmations")
    return [
        ln.Utxo(
            address_type=UTXO_TYPES[len(view["script"]) // 2],
            address=view["address"],
            amount_sat=view["sat"],
            pk_script=view["script"],
            outpoint=_outpoint(view),
            confirmations=view["confirmations"],
        )
        for view in await node.api.coins()
        if least <= view["confirmations"] <= most
        and not view["lease"]
        and len(view["script"]) // 2 in UTXO_TYPES
    ]


def _outpoint(coin: CoinInfo) -> ln.OutPoint:
    return spending.outpoint(f"{coin['txid']}:{coin['output']}")


@serve("walletrpc.WalletKit.LeaseOutput", reads="id outpoint expiration_seconds")
async def lease_output(node: HandlerContext, request: kit.LeaseOutputRequest) -> kit.LeaseOutputResponse:
    holder, coin = _holder(request.id), spending.coin(request.outpoint)
    for_s = min(request.expiration_seconds or LEASE_S, MAX_LEASE_S)
    try:
        made = await node.api.lease(coin=coin, holder=holder, for_s=for_s)
    except NodeRefusedError as error:
        texts = {GrpcCode.ALREADY_EXISTS: "output already locked", GrpcCode.NOT_FOUND: "unknown output"}
        raise request_error(texts.get(error.code, error.text)) from error
    return kit.LeaseOutputResponse(expiration=made["until_s"])


@serve("walletrpc.WalletKit.ReleaseOutput", reads="id outpoint")
async def release_output(
    node: HandlerContext, request: kit.ReleaseOutputRequest
) -> kit.ReleaseOutputResponse:
    holder, coin = _holder(request.id), spending.coin(request.outpoint)
    try:
        await node.api.release(coin=coin, holder=holder)
    except NodeRefusedError as error:
        raise request_error(
            "output unlock not alowed" if error.code is GrpcCode.ALREADY_EXISTS else error.text
        ) from error
    return kit.ReleaseOutputResponse(status=f"output {coin} released")


def _holder(lease_id: bytes) -> str:
    if len(lease_id) != LEASE_ID_SIZE or not any(lease_id):
        raise request_error("id must be 32 random bytes")
    return lease_id.hex()


@serve("walletrpc.WalletKit.ListLeases")
async def list_leases(node: HandlerContext, _: kit.ListLeasesRequest) -> kit.ListLeasesResponse:
    return kit.ListLeasesResponse(
        locked_utxos=[
            kit.UtxoLease(
                id=_lease_id(each["lease"]["holder"]),
                outpoint=_outpoint(each),
                expiration=each["lease"]["until_s"],
                pk_script=bytes.fromhex(each["script"]),
                value=each["sat"],
            )
            for each in await node.api.coins()
            if each["lease"]
        ]
    )


def _lease_id(holder: str) -> bytes:
    """Through the node's own API, a holder is any text."""
    try:
        return bytes.fromhex(holder)
    except ValueError:
        return holder.encode()


@serve(
    "lnrpc.Lightning.SendCoins",
    reads=f"addr amount send_all outpoints {SEND_FIELDS}",
    hints=spending.SELECTION_HINT,
)
async def send_coins(node: HandlerContext, request: ln.SendCoinsRequest) -> ln.SendCoinsResponse:
    """`send_all` leaves the anchor reserve in the wallet."""
    if request.send_all and request.amount:
        raise request_error("amount set while SendAll is active")
    more, coins = await _tx_options(node, request), spending.coins(request.outpoints)
    amount_sat = None if request.send_all else request.amount
    try:
        sent = await node.within(SEND_S).withdraw(
            address=request.addr, amount_sat=amount_sat, coins=coins, **more
        )
    except NodeRefusedError:
        await _explain(node, {request.addr: amount_sat}, more["min_confirmations"])
        raise
    return ln.SendCoinsResponse(txid=sent["txid"])


@serve("lnrpc.Lightning.SendMany", reads=f"AddrToAmount {SEND_FIELDS}", hints=spending.SELECTION_HINT)
async def send_many(node: HandlerContext, request: ln.SendManyRequest) -> ln.SendManyResponse:
    more, outputs = await _tx_options(node, request), dict(request.AddrToAmount)
    try:
        sent = await node.within(SEND_S).withdrawmany(outputs=outputs, **more)
    except NodeRefusedError:
        await _explain(node, outputs, more["min_confirmations"])
        raise
    return ln.SendManyResponse(txid=sent["txid"])


@serve(
    "walletrpc.WalletKit.SendOutputs",
    reads="sat_per_kw outputs label min_confs spend_unconfirmed",
    hints=spending.SELECTION_HINT,
)
async def send_outputs(node: HandlerContext, request: kit.SendOutputsRequest) -> kit.SendOutputsResponse:
    if not request.outputs:
        raise request_error("must specify at least one output to create")
    network = (await node.api.getinfo())["network"]
    outputs = {address_of(output.pk_script, network) or "": output.value for output in request.outputs}
    if "" in outputs or len(outputs) < len(request.outputs):
        return kit.SendOutputsResponse(raw_tx=await _send_to_scripts(node, request))
    sent = await node.within(SEND_S).withdrawmany(
        outputs=outputs,
        feerate_per_kw=request.sat_per_kw,
        min_confirmations=spending.confirmations(
            request.min_confs, spend_unconfirmed=request.spend_unconfirmed
        ),
        label=spending.label(request.label),
    )
    (details,) = await node.api.transactiondetails(txids=[sent["txid"]])
    return kit.SendOutputsResponse(raw_tx=bytes.fromhex(details["tx"]))


async def _send_to_scripts(node: HandlerContext, request: kit.SendOutputsRequest) -> bytes:
    """By way of a PSBT, since a withdrawal pays only addresses, and each once."""
    label, holder = spending.label(request.label), secrets.token_hex(LEASE_ID_SIZE)
    outputs = tuple(TxOut(output.value, output.pk_script) for output in request.outputs)
    try:
        template = Psbt.of(Transaction(TX_VERSION, (), outputs, 0))
    except (ValueError, OverflowError) as error:
        raise request_error("outputs: each needs a script, and a value from 0 to 21 million BTC") from error
    funded = await node.api.walletfundpsbt(
        psbt=template.serialize().hex(),
        holder=holder,
        for_s=LEASE_S,
        feerate_per_kw=request.sat_per_kw,
        min_confirmations=spending.confirmations(
            request.min_confs, spend_unconfirmed=request.spend_unconfirmed
        ),
    )
    try:
        signed = await node.api.walletsignpsbt(psbt=funded["psbt"], holder=holder, for_s=LEASE_S)
        tx = Psbt(b64decode(signed["psbt"])).finalize()
        await node.within(SEND_S).broadcast(tx=tx.hex(), label=label)
    except NodeRefusedError:
        for spend in Psbt(b64decode(funded["psbt"])).tx.inputs:
            with suppress(LndError):  # then the lease expires
                await node.api.release(coin=f"{spend.txid[::-1].hex()}:{spend.vout}", holder=holder)
        raise
    return tx


async def _tx_options(
    node: HandlerContext, request: ln.SendCoinsRequest | ln.SendManyRequest
) -> WithdrawArguments:
    return WithdrawArguments(
        feerate_per_kw=await spending.requested_feerate_per_kw(
            node, request.sat_per_vbyte, request.sat_per_byte, request.target_conf
        ),
        min_confirmations=spending.confirmations(
            request.min_confs, spend_unconfirmed=request.spend_unconfirmed
        ),
        label=spending.label(request.label),
    )


async def _explain(node: HandlerContext, outputs: Mapping[str, int | None], min_confirmations: int) -> None:
    """After a refusal by the node, raise LND's error text for the causes that clients match."""
    await spending.check_addresses(node, outputs)
    amounts_sat = [each for each in outputs.values() if each is not None]
    if min(amounts_sat, default=0) < 0:
        raise request_error("transaction output amount is negative")
    if min(amounts_sat, default=DUST_SAT) < DUST_SAT:
        raise request_error("transaction output is dust")
    if sum(amounts_sat) >= await spending.available_sat(node, min_confirmations):
        raise request_error("insufficient funds available to construct transaction")


@serve(
    "lnrpc.Lightning.EstimateFee",
    reads="AddrToAmount target_conf min_confs spend_unconfirmed inputs",
    hints=spending.SELECTION_HINT,
)
async def estimate_transaction_fee(
    node: HandlerContext, request: ln.EstimateFeeRequest
) -> ln.EstimateFeeResponse:
    if not request.target_conf:
        raise request_error("no fee preference specified")
    per_kw, coins = (
        await spending.requested_feerate_per_kw(node, 0, 0, request.target_conf),
        spending.coins(request.inputs),
    )
    depth = spending.confirmations(request.min_confs, spend_unconfirmed=request.spend_unconfirmed)
    outputs = dict(request.AddrToAmount)
    try:
        quote = await node.api.withdrawfee(
            outputs=outputs, feerate_per_kw=per_kw, coins=coins, min_confirmations=depth
        )
    except NodeRefusedError:
        await _explain(node, outputs, depth)
        raise
    sat_per_vbyte = quote["feerate_per_kw"] // spending.KW_PER_VBYTE
    inputs = map(spending.outpoint, quote["coins"])
    return ln.EstimateFeeResponse(
        fee_sat=quote["fee_sat"],
        sat_per_vbyte=sat_per_vbyte,
        feerate_sat_per_byte=sat_per_vbyte,
        inputs=inputs,
    )


@serve("walletrpc.WalletKit.EstimateFee", reads="conf_target")
async def estimate_fee(node: HandlerContext, request: kit.EstimateFeeRequest) -> kit.EstimateFeeResponse:
    if request.conf_target <= 0:
        raise request_error("confirmation target must be greater than 0")
    asked = await node.api.feerate(blocks=min(request.conf_target, spending.MAX_TARGET_BLOCKS))
    relay_per_kw = max(asked["least_per_kw"], spending.per_kw(1))  # LND's tools count in whole sat/vB
    return kit.EstimateFeeResponse(sat_per_kw=asked["feerate_per_kw"], min_relay_fee_sat_per_kw=relay_per_kw)
