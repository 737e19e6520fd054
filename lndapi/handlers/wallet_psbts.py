"""Funding, signing and finalizing PSBTs with the wallet."""

from base64 import b64decode

from lndapi.calls import serve
from lndapi.errors import request_error
from lndapi.handlers import spending
from lndapi.handlers.wallet import LEASE_ID_SIZE, LEASE_S, MAX_LEASE_S
from lndapi.node import HandlerContext
from lndapi.protos import walletkit_pb2 as kit
from node.bitcoin.addresses import script_of
from node.bitcoin.psbt import TX_VERSION
from node.bitcoin.psbt_editor import Psbt
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Transaction, TxIn, TxOut
from node.crypto.hashes import sha256
from node.errors import Invalid
from node.schema.transactions import SignedPsbt

DEFAULT_LEASE_ID = sha256(b"lnd-internal-lock-id")  # `lncli wallet releaseoutput` assumes it


def parsed(data: bytes, field: str) -> Psbt:
    """Raises LndError."""
    try:
        return Psbt(data, field)
    except Invalid as error:
        raise request_error(str(error)) from error


@serve(
    "walletrpc.WalletKit.FundPsbt",
    reads="""psbt raw target_conf sat_per_vbyte sat_per_kw account min_confs spend_unconfirmed custom_lock_id
    lock_expiration_seconds""",
    hints={
        **spending.SELECTION_HINT,
        "change_type": "the wallet's change is P2WPKH; amount and feerate are as asked",
        "max_fee_ratio": "it applies only to coin_select, in LND too",
    },
    refuses={
        "coin_select": "the wallet adds no inputs beside those of others; use the template `psbt` or `raw`"
    },
)
async def fund_psbt(node: HandlerContext, request: kit.FundPsbtRequest) -> kit.FundPsbtResponse:
    spending.check_account(request.account)
    feerate_per_kw = request.sat_per_kw or await spending.requested_feerate_per_kw(
        node, request.sat_per_vbyte, 0, request.target_conf
    )
    if not feerate_per_kw:
        raise request_error(
            "fee definition missing, need to specify either target_conf, sat_per_vbyte or sat_per_kw"
        )
    depth = spending.confirmations(request.min_confs, spend_unconfirmed=request.spend_unconfirmed)
    lease_id = request.custom_lock_id or DEFAULT_LEASE_ID
    if len(lease_id) != LEASE_ID_SIZE:
        raise request_error(f"custom lock ID must be exactly {LEASE_ID_SIZE} bytes")
    if not request.psbt and not request.HasField("raw"):
        raise request_error("transaction template missing, need to specify either PSBT or raw TX template")
    funded = await node.api.walletfundpsbt(
        psbt=(request.psbt or await _template(node, request.raw)).hex(),
        holder=lease_id.hex(),
        for_s=min(request.lock_expiration_seconds or LEASE_S, MAX_LEASE_S),
        feerate_per_kw=feerate_per_kw,
        min_confirmations=depth,
    )
    psbt = Psbt(b64decode(funded["psbt"]))
    answer = kit.FundPsbtResponse(
        funded_psbt=psbt.serialize(), change_output_index=max(funded["change_indexes"], default=-1)
    )
    for index, spend in enumerate(psbt.tx.inputs):
        utxo, outpoint = psbt.utxo(index), spending.outpoint(f"{spend.txid[::-1].hex()}:{spend.vout}")
        assert utxo is not None, "the node describes every input"
        answer.locked_utxos.add(
            id=lease_id,
            outpoint=outpoint,
            expiration=funded["until_s"],
            pk_script=utxo.script,
            value=utxo.sat,
        )
    return answer


async def _template(node: HandlerContext, raw: kit.TxTemplate) -> bytes:
    await spending.check_addresses(node, raw.outputs)
    network = (await node.api.getinfo())["network"]
    outputs = tuple(
        TxOut(sat, script_of(address, network) or b"") for address, sat in sorted(raw.outputs.items())
    )
    try:
        coins = (coin.split(":") for coin in spending.coins(raw.inputs) or ())
        inputs = tuple(
            TxIn(bytes.fromhex(txid)[::-1], int(vout), REPLACEABLE_SEQUENCE) for txid, vout in coins
        )
        return Psbt.of(Transaction(TX_VERSION, inputs, outputs, 0)).serialize()
    except (ValueError, TypeError, OverflowError) as error:
        raise request_error(
            "raw: has a malformed txid, or an amount above 21 million BTC; correct it"
        ) from error


@serve("walletrpc.WalletKit.SignPsbt", reads="funded_psbt")
async def sign_psbt(node: HandlerContext, request: kit.SignPsbtRequest) -> kit.SignPsbtResponse:
    signed = await _sign(node, request.funded_psbt)
    return kit.SignPsbtResponse(signed_psbt=b64decode(signed["psbt"]), signed_inputs=signed["signed_inputs"])


@serve("walletrpc.WalletKit.FinalizePsbt", reads="funded_psbt account")
async def finalize_psbt(node: HandlerContext, request: kit.FinalizePsbtRequest) -> kit.FinalizePsbtResponse:
    spending.check_account(request.account)
    psbt = parsed(request.funded_psbt, "funded_psbt")
    if (count := len(psbt.tx.inputs)) and all(map(psbt.is_final, range(count))):
        raise request_error("PSBT is already fully signed")
    psbt = Psbt(b64decode((await _sign(node, request.funded_psbt))["psbt"]))
    try:
        tx = psbt.finalize()
    except Invalid as error:
        raise request_error(f"error finalizing PSBT: {error}") from error
    return kit.FinalizePsbtResponse(signed_psbt=psbt.serialize(), raw_final_tx=tx)


async def _sign(node: HandlerContext, psbt: bytes) -> SignedPsbt:
    return await node.api.walletsignpsbt(psbt=psbt.hex(), holder=DEFAULT_LEASE_ID.hex(), for_s=LEASE_S)
