"""The LSPS JSON-RPC methods that clients call. Each raises LspsRefused."""

import hmac
from collections.abc import Awaitable, Callable

import msgspec

from node.backend.chain.chain_service import ChainService
from node.backend.channels.openings import ChannelOpener
from node.backend.link.session import Session
from node.backend.lsp.orders import LspOrderBook
from node.backend.lsp.prepaid import PrepaidChannels
from node.channel.model import SAT
from node.channel.open_checks import LARGE_FUNDING_SAT
from node.config.model import BackendConfig
from node.crypto.hashes import hmac_sha256
from node.payment.lsps import lsps1, lsps2, rpc
from node.payment.lsps.order import ChannelOrder, ChannelOrderState, JitOrderParams, PrepaidOrderParams
from node.payment.lsps.prices import least_fee_msat
from node.payment.lsps.rpc import (
    Json,
    LspsErrorCode,
    LspsRefused,
    LspsRequest,
    NoParams,
    params_of,
    time_text,
)
from node.runtime.runtime import Runtime
from node.wire.features import Feature

BLOCK_S = 600

Method = Callable[[Session, LspsRequest], Awaitable[Json]]


class LspsMethods:
    def __init__(
        self,
        runtime: Runtime,
        config: BackendConfig,
        node_secret: bytes,
        openings: ChannelOpener,
        orders: LspOrderBook,
        prepaid: PrepaidChannels,
        chain: ChainService,
    ) -> None:
        self._runtime = runtime
        self.config = config.lsp
        self.cltv_delta = config.fees.cltv_delta
        self._key = hmac_sha256(node_secret, b"lsps2 promise")
        self._openings = openings
        self._orders = orders
        self._prepaid = prepaid
        self._chain = chain
        self.by_name: dict[str, Method] = {}
        if config.lsp.protocols:
            self.by_name["lsps0.list_protocols"] = self._protocols
        if config.lsp.lsps1:
            self.by_name["lsps1.get_info"] = self._get_options
            self.by_name["lsps1.create_order"] = self._create_order
            self.by_name["lsps1.get_order"] = self._get_order
        if config.lsp.lsps2:
            self.by_name["lsps2.get_info"] = self._get_menu
            self.by_name["lsps2.buy"] = self._buy

    async def _protocols(self, _: Session, request: LspsRequest) -> Json:
        params_of(request, NoParams)
        return {"protocols": self.config.protocols}  # blip50.protocols.list

    def _check_token(self, token: str | None, code: LspsErrorCode) -> None:
        given = (token or "").encode()
        if not any(hmac.compare_digest(given, each.encode()) for each in self.config.tokens or ("",)):
            raise LspsRefused(code, "token: is not recognized" if token else "token: is required")

    def _max_channel_sat(self, session: Session) -> int:
        takes_large = session.features.supports(Feature.OPTION_SUPPORT_LARGE_CHANNEL)
        most_sat = self.config.max_channel_sat
        return most_sat if takes_large else min(most_sat, LARGE_FUNDING_SAT - 1)

    def _least_fee_msat(self) -> int:
        config = self.config
        return least_fee_msat(config.min_fee_msat, self._chain.feerate_per_kw, config.chain_fee_percent)

    def _order(
        self, session: Session, params: JitOrderParams | PrepaidOrderParams, expires_s: float
    ) -> ChannelOrder:
        if self._openings.refuses_new:
            raise LspsRefused(LspsErrorCode.CLIENT_REJECTED, "this node is in maintenance; try again later")
        alias, now_s = self._openings.new_alias(), self._runtime.now()
        return ChannelOrder(
            alias=alias, node_id=session.node_id, terms=params, created_s=now_s, expires_s=expires_s
        )

    # LSPS2

    async def _get_menu(self, session: Session, request: LspsRequest) -> Json:
        # blip52.info.token
        self._check_token(
            params_of(request, lsps2.Lsps2GetInfoRequest).token, LspsErrorCode.LSPS2_UNRECOGNIZED_TOKEN
        )
        config, fee_msat = self.config, self._least_fee_msat()
        least_msat = max(config.min_payment_msat, fee_msat + SAT)
        most_msat = min(config.max_payment_msat, self._max_channel_sat(session) // 2 * SAT)
        if least_msat > most_msat:
            return msgspec.structs.asdict(lsps2.OpeningFeeParamsMenu([]))
        quote = lsps2.OpeningFeeParams(
            min_fee_msat=str(fee_msat),
            proportional=config.fee_ppm,
            valid_until=time_text(self._runtime.now() + config.valid_s),
            min_lifetime=config.lifetime_blocks,
            max_client_to_self_delay=config.max_to_self_delay,
            min_payment_size_msat=str(least_msat),
            max_payment_size_msat=str(most_msat),
        )
        return msgspec.structs.asdict(
            lsps2.OpeningFeeParamsMenu([lsps2.with_promise(quote, self._key, session.node_id)])
        )

    async def _buy(self, session: Session, request: LspsRequest) -> Json:
        asked = params_of(request, lsps2.Lsps2BuyRequest)
        quote, size = asked.opening_fee_params, asked.payment_size_msat
        # blip52.buy.promise
        until_s = lsps2.check_quote(quote, self._key, session.node_id, self._runtime.now())
        if size is not None and (refusal := lsps2.size_refusal(quote, int(size))):  # blip52.buy.size
            raise refusal
        if not all(map(session.features.supports, (Feature.OPTION_ZEROCONF, Feature.OPTION_SCID_ALIAS))):
            raise LspsRefused(
                LspsErrorCode.CLIENT_REJECTED, "a JIT channel needs option_zeroconf and option_scid_alias"
            )
        order = self._order(
            session, JitOrderParams(quote, None if size is None else int(size), self.cltv_delta), until_s
        )
        self._orders.add(order)
        return msgspec.structs.asdict(lsps2.Lsps2BuyResponse(rpc.scid_text(order.alias), self.cltv_delta))

    # LSPS1

    def _options(self, session: Session) -> Json:
        most_sat = self._max_channel_sat(session)
        return lsps1.options(
            min(self.config.min_channel_sat, most_sat), most_sat, self.config.lifetime_blocks
        )

    async def _get_options(self, session: Session, request: LspsRequest) -> Json:
        params_of(request, NoParams)
        return self._options(session)

    async def _create_order(self, session: Session, request: LspsRequest) -> Json:
        asked, config = params_of(request, lsps1.CreateOrder), self.config
        self._check_token(asked.token, LspsErrorCode.LSPS1_UNRECOGNIZED_TOKEN)  # blip51.order.token
        lsps1.check_order(asked, self._options(session))
        fee_msat = lsps2.opening_fee_msat(
            int(asked.lsp_balance_sat) * SAT, self._least_fee_msat(), config.fee_ppm
        )
        params = PrepaidOrderParams(asked, -(-fee_msat // SAT), self._runtime.entropy(32))
        order = self._order(session, params, self._runtime.now() + config.valid_s)
        return self._order_json(await self._prepaid.create(order))

    async def _get_order(self, session: Session, request: LspsRequest) -> Json:
        order_id = params_of(request, lsps1.GetOrder).order_id
        is_hex = len(order_id) == 16 and not order_id.strip("0123456789abcdef")
        order = self._orders.get(int(order_id, 16)) if is_hex else None
        if (
            order is None
            or order.node_id != session.node_id
            or not isinstance(order.terms, PrepaidOrderParams)
        ):
            raise LspsRefused(
                LspsErrorCode.NOT_FOUND, "order_id: you have no such order"
            )  # blip51.order.unknown
        return self._order_json(order)

    def _order_json(self, order: ChannelOrder) -> Json:
        assert isinstance(order.terms, PrepaidOrderParams)
        asked, fee_sat = msgspec.structs.asdict(order.terms.asked), str(order.terms.fee_sat)
        del asked["refund_onchain_address"]
        if order.state is ChannelOrderState.PAID:
            states = "COMPLETED", "PAID"
        elif order.state is ChannelOrderState.OPENED and order.is_published:
            states = "COMPLETED", "HOLD"
        elif order.state is ChannelOrderState.OPENED or self._prepaid.is_held(order):
            states = "CREATED", "HOLD"
        elif order.state is ChannelOrderState.FAILED or self._runtime.now() > order.expires_s:
            states = "FAILED", "REFUNDED"
        else:
            states = "CREATED", "EXPECT_PAYMENT"
        invoice = {
            "state": states[1],
            "expires_at": time_text(order.expires_s),
            "fee_total_sat": fee_sat,
            "order_total_sat": fee_sat,
            "invoice": order.terms.bolt11,
        }
        channel = {
            "funded_at": time_text(order.opened_s),
            "funding_outpoint": order.funding_outpoint,
            "expires_at": time_text(order.opened_s + order.lifetime_blocks * BLOCK_S),
        }
        return asked | {  # blip51.order.mirror
            "order_id": order.order_id,
            "created_at": time_text(order.created_s),
            "order_state": states[0],
            "payment": {"bolt11": invoice},
            "channel": channel if states[0] == "COMPLETED" else None,  # blip51.order.channel
        }
