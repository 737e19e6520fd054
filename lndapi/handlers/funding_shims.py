"""LND's PSBT funding shim over the node's `openpsbt`: OpenChannel begins it, and FundingStateStep carries it on.

The node makes every check that protects funds. This process only maps the client's pending_chan_id to the open, so
after its restart an unfinished open times out.
"""

import asyncio
import time
from contextlib import suppress

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, NodeRefusedError, request_error
from lndapi.handlers import channel_stages as stages
from lndapi.handlers.wallet_psbts import parsed
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.bitcoin.addresses import script_of
from node.bitcoin.psbt import TX_VERSION, signed_transaction
from node.bitcoin.psbt_editor import Psbt
from node.bitcoin.scripts import is_witness_program
from node.bitcoin.transaction import Transaction, TxOut, parse
from node.errors import Invalid
from node.schema.opening import ChannelRequest, PsbtOpen

ID_SIZE = 32
WALLET_S = 600  # for the client to fund and sign, as in LND
PEER_ANSWER_S = 180.0  # the node gives the peer 60 s, and bitcoind its own time
P2SH_SIZE = 23
CANCELLED = "user canceled funding"


class FundingShim:
    """One open that waits for its transaction. It outlives its stream, as in LND."""

    def __init__(self, opened: PsbtOpen, base: Psbt, network: str) -> None:
        (output,) = opened["outputs"]
        address = output["address"] or ""
        self.opened = opened
        self.until_s = time.monotonic() + WALLET_S + PEER_ANSWER_S  # the node's clock may differ from ours
        self.channel_id = output["channel_id"]
        self.output = TxOut(output["sat"], script_of(address, network) or b"")
        base.add_output(self.output)
        self.ready = ln.ReadyForPsbtFunding(
            funding_address=address, funding_amount=output["sat"], psbt=base.serialize()
        )
        self.verified: Transaction | None = None
        self.finalizing: asyncio.Task[None] | None = None
        self.outcome: asyncio.Future[ln.ChannelPoint | LndError] = asyncio.get_running_loop().create_future()

    def end(self, outcome: ln.ChannelPoint | LndError) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)

    async def signed(self, node: HandlerContext) -> ln.ChannelPoint:
        """The funding outpoint, once the peer's signature is stored. Raises LndError."""
        watching = asyncio.create_task(self._abandoned(node), name="funding shim")
        try:
            await asyncio.wait((watching, self.outcome), return_when=asyncio.FIRST_COMPLETED)
        finally:
            watching.cancel()
        if not self.outcome.done():
            self.end(
                request_error(f"{watching.result()}; never broadcast a transaction that pays its address")
            )
        if isinstance(outcome := self.outcome.result(), LndError):
            raise outcome
        return outcome

    async def _abandoned(self, node: HandlerContext) -> str:
        """Wait until the node gives the open up before it has a transaction, and return why. Raises LndError."""
        async with node.news.listen("channel") as events:
            waiting = [opened["open_id"] for opened in await node.api.psbtopens()]
            if self.opened["open_id"] not in waiting and self.finalizing is None:
                return "the open has ended"
            while True:
                view = await anext(events)
                if view["channel_id"] == self.channel_id and view["phase"] == "forgotten":
                    return view["failure"]


_shims: dict[bytes, FundingShim] = {}  # by pending_chan_id; the node limits the opens that wait


def _drop_ended() -> None:
    for name, shim in list(_shims.items()):
        if shim.outcome.done() or shim.until_s < time.monotonic():
            del _shims[name]


def _shim(pending_chan_id: bytes) -> FundingShim:
    _drop_ended()
    if pending_chan_id not in _shims:
        raise request_error(
            f"no funding intent found for pendingChannelID({pending_chan_id[:ID_SIZE].hex()})"
        )
    return _shims[pending_chan_id]


def _check_unused(pending_chan_id: bytes) -> None:
    _drop_ended()
    if pending_chan_id in _shims:
        raise request_error(
            f"duplicate pending channel ID: already has intent registered: {pending_chan_id.hex()}"
        )


async def begin(node: HandlerContext, channel: ChannelRequest, request: ln.PsbtShim) -> FundingShim:
    """Returns once the peer has accepted. Raises LndError."""
    if len(request.pending_chan_id) != ID_SIZE:
        raise request_error("pending chan ID not set")
    _check_unused(request.pending_chan_id)
    empty = Transaction(TX_VERSION, (), (), 0)
    psbt = parsed(request.base_psbt, "base_psbt") if request.base_psbt else Psbt.of(empty)
    network = (await node.api.getinfo())["network"]
    opened = await node.within(PEER_ANSWER_S).openpsbt(
        channels=[channel], timeout_s=WALLET_S, publish=not request.no_publish
    )
    _check_unused(request.pending_chan_id)
    shim = _shims[request.pending_chan_id] = FundingShim(opened, psbt, network)
    return shim


@serve(
    "lnrpc.Lightning.FundingStateStep",
    reads="shim_cancel psbt_verify psbt_finalize",
    refuses={
        "shim_register": "the node lends no keys for a funding output that others build; use OpenChannel with psbt_shim",
        "psbt_verify.skip_finalize": "the node needs the signed transaction, to check that its txid cannot change",
    },
)
async def funding_state_step(
    node: HandlerContext, request: ln.FundingTransitionMsg
) -> ln.FundingStateStepResp:
    match request.WhichOneof("trigger"):
        case "shim_cancel":
            await _cancel(node, _shim(request.shim_cancel.pending_chan_id))
        case "psbt_verify":
            shim = _shim(request.psbt_verify.pending_chan_id)
            shim.verified = _verified(parsed(request.psbt_verify.funded_psbt, "funded_psbt"), shim.output)
        case "psbt_finalize":
            shim = _shim(request.psbt_finalize.pending_chan_id)
            # in a task of its own: the stream needs the outcome, also if this caller leaves
            shim.finalizing = asyncio.create_task(_fund(node, shim, _final_tx(request.psbt_finalize, shim)))
            await asyncio.shield(shim.finalizing)
    return ln.FundingStateStepResp()


async def _cancel(node: HandlerContext, shim: FundingShim) -> None:
    try:
        await node.api.cancelpsbt(open_id=shim.opened["open_id"])
    except NodeRefusedError as error:
        if error.code is not GrpcCode.NOT_FOUND:  # else a restart has ended it
            raise
    shim.end(request_error(CANCELLED))


def _verified(psbt: Psbt, output: TxOut) -> Transaction:
    """Check a PSBT before its user signs it. Raises LndError."""
    tx = psbt.tx
    if output not in tx.outputs:
        raise request_error("error verifying PSBT: funding output not found in PSBT")
    if not tx.inputs:
        raise request_error("error verifying PSBT: PSBT has no inputs")
    input_sat = 0
    for index in range(len(tx.inputs)):
        if (utxo := psbt.utxo(index)) is None:
            raise request_error(f"error determining input sum: input {index} has no UTXO information")
        # Whether P2SH is nested segwit shows once it is signed.
        if not is_witness_program(utxo.script) and len(utxo.script) != P2SH_SIZE:
            raise request_error(
                "cannot use TX for channel funding, not all inputs are SegWit spends, risk of malleability: "
                f"input {index} is non-SegWit spend"
            )
        input_sat += utxo.sat
    if input_sat <= sum(paid.sat for paid in tx.outputs):
        raise request_error("input amount sum must be larger than output amount sum")
    return tx


def _final_tx(request: ln.FundingPsbtFinalize, shim: FundingShim) -> bytes:
    """The signed transaction, which must be the verified one. Raises LndError."""
    if request.signed_psbt and request.final_raw_tx:
        raise request_error("cannot set both signed PSBT and final raw TX at the same time")
    if not request.signed_psbt and not request.final_raw_tx:
        raise request_error("PSBT or raw transaction to finalize missing")
    if shim.verified is None:
        raise request_error("psbt_finalize: no PSBT has been verified; send psbt_verify first")
    try:
        raw = signed_transaction((request.signed_psbt or request.final_raw_tx).hex())
    except Invalid as error:
        raise request_error(str(error)) from error
    tx = parse(raw)
    outpoints = [[spend.outpoint for spend in version.inputs] for version in (tx, shim.verified)]
    if tx.outputs != shim.verified.outputs or outpoints[0] != outpoints[1]:
        raise request_error(
            "psbt_finalize: inputs or outputs differ from the verified PSBT; verify this one first"
        )
    return raw


async def _fund(node: HandlerContext, shim: FundingShim, tx: bytes) -> None:
    """Returns once the peer's signature is stored. Raises LndError; the shim goes on if the open still waits."""
    open_id = shim.opened["open_id"]
    try:
        opened = await node.within(PEER_ANSWER_S).fundpsbt(open_id=open_id, psbt=tx.hex())
    except NodeRefusedError as error:
        with suppress(LndError):
            if all(waiting["open_id"] != open_id for waiting in await node.api.psbtopens()):
                shim.end(error)
        raise
    shim.end(stages.point_of(f"{opened['funding_txid']}:{parse(tx).outputs.index(shim.output)}"))
