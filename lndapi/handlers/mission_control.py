"""LND's mission control: query, import and reset the payment results by node pair."""

import math

from lndapi.calls import serve
from lndapi.errors import request_error
from lndapi.handlers import request_fields
from lndapi.node import SAT, HandlerContext
from lndapi.protos import router_pb2
from node.schema.routes import ImportedPair, PairInfo

IMPORTED_AT_ONCE = 200  # pairs: a request to the node has a size limit


@serve("routerrpc.Router.QueryMissionControl")
async def query_mission_control(
    node: HandlerContext, _: router_pb2.QueryMissionControlRequest
) -> router_pb2.QueryMissionControlResponse:
    """The latest failures first. LND's order is random, and ln-service's suite asks until a failure leads."""
    return router_pb2.QueryMissionControlResponse(
        pairs=[
            router_pb2.PairHistory(
                node_from=bytes.fromhex(view["source"]),
                node_to=bytes.fromhex(view["target"]),
                history=_history(view),
            )
            for view in sorted(await node.api.pairs(), key=lambda view: -view["failure_s"])
        ]
    )


def _history(view: PairInfo) -> router_pb2.PairData:
    return router_pb2.PairData(
        fail_time=int(view["failure_s"]),
        fail_amt_sat=view["failure_msat"] // SAT,
        fail_amt_msat=view["failure_msat"],
        success_time=int(view["success_s"]),
        success_amt_sat=view["success_msat"] // SAT,
        success_amt_msat=view["success_msat"],
    )


@serve("routerrpc.Router.GetMissionControlConfig")
async def get_mission_control_config(
    node: HandlerContext, _: router_pb2.GetMissionControlConfigRequest
) -> router_pb2.GetMissionControlConfigResponse:
    """The node's estimator is closest to LND's bimodal one. What it has no counterpart for is 0."""
    estimator = await node.api.estimator()
    config = router_pb2.MissionControlConfig(
        model=router_pb2.MissionControlConfig.BIMODAL,
        maximum_payment_results=estimator["max_channel_directions"],
        bimodal=router_pb2.BimodalParameters(decay_time=round(estimator["half_life_s"] / math.log(2))),
    )
    return router_pb2.GetMissionControlConfigResponse(config=config)


@serve("routerrpc.Router.ResetMissionControl")
async def reset_mission_control(
    node: HandlerContext, _: router_pb2.ResetMissionControlRequest
) -> router_pb2.ResetMissionControlResponse:
    await node.api.resetpairs()
    return router_pb2.ResetMissionControlResponse()


@serve("routerrpc.Router.QueryProbability", reads="from_node to_node amt_msat")
async def query_probability(
    node: HandlerContext, request: router_pb2.QueryProbabilityRequest
) -> router_pb2.QueryProbabilityResponse:
    source, target = request_fields.vertex(request.from_node), request_fields.vertex(request.to_node)
    view = await node.api.probability(
        source=source, target=target, amount_msat=request_fields.msat(0, request.amt_msat)
    )
    return router_pb2.QueryProbabilityResponse(probability=view["probability"], history=_history(view))


@serve("routerrpc.Router.XImportMissionControl", reads="pairs force")
async def import_mission_control(
    node: HandlerContext, request: router_pb2.XImportMissionControlRequest
) -> router_pb2.XImportMissionControlResponse:
    if not request.pairs:
        raise request_error("at least one pair required for import")
    pairs = [_pair(each) for each in request.pairs]
    for start in range(0, len(pairs), IMPORTED_AT_ONCE):
        await node.api.importpairs(pairs=pairs[start : start + IMPORTED_AT_ONCE], force=request.force)
    return router_pb2.XImportMissionControlResponse()


def _pair(pair: router_pb2.PairHistory) -> ImportedPair:
    """Convert and validate an imported pair. Raises LndError."""
    source, target, seen = (
        request_fields.vertex(pair.node_from),
        request_fields.vertex(pair.node_to),
        pair.history,
    )
    about = f"pair: {source} -> {target}:"
    if source == target:
        raise request_error(f"{about} source and destination node must differ")
    failure_msat = _msat(seen.fail_amt_sat, seen.fail_amt_msat, f"{about} invalid failure")
    success_msat = _msat(seen.success_amt_sat, seen.success_amt_msat, f"{about} invalid success")
    if seen.success_time and not success_msat:
        raise request_error(
            f"{about} invalid success: non-zero timestamp requires non-zero amount for success pairs"
        )
    if success_msat and not seen.success_time:
        raise request_error(
            f"{about} invalid success: non-zero amount for success pairs requires non-zero timestamp"
        )
    if not success_msat and not seen.fail_time:
        raise request_error(f"{about}: either success or failure result required")
    return ImportedPair(
        source=source,
        target=target,
        success_msat=success_msat,
        success_s=seen.success_time,
        failure_msat=failure_msat if seen.fail_time else 0,
        failure_s=seen.fail_time,
    )


def _msat(sat: int, msat: int, about: str) -> int:
    if sat and msat and msat // SAT != sat:
        raise request_error(f"{about}: msat: {msat} mSAT and sat: {sat / 1e8:.8f} BTC values not equal")
    return msat or sat * SAT
