"""The watchtower client calls. The node has none, so they answer as an LND with wtclient disabled."""

from lndapi.calls import serve
from lndapi.errors import request_error
from lndapi.node import HandlerContext
from lndapi.protos import wtclient_pb2 as wt

NOT_ACTIVE = "watchtower client not active"
SERVICE = "wtclientrpc.WatchtowerClient"


def _moot(fields: str) -> dict[str, str]:
    return dict.fromkeys(fields.split(), "the call fails in any case")


@serve(f"{SERVICE}.ListTowers", hints=_moot("include_sessions exclude_exhausted_sessions"))
async def list_towers(node: HandlerContext, _: wt.ListTowersRequest) -> wt.ListTowersResponse:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.GetTowerInfo", hints=_moot("pubkey include_sessions exclude_exhausted_sessions"))
async def get_tower_info(node: HandlerContext, _: wt.GetTowerInfoRequest) -> wt.Tower:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.AddTower", hints=_moot("pubkey address"))
async def add_tower(node: HandlerContext, _: wt.AddTowerRequest) -> wt.AddTowerResponse:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.RemoveTower", hints=_moot("pubkey address"))
async def remove_tower(node: HandlerContext, _: wt.RemoveTowerRequest) -> wt.RemoveTowerResponse:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.DeactivateTower", hints=_moot("pubkey"))
async def deactivate_tower(node: HandlerContext, _: wt.DeactivateTowerRequest) -> wt.DeactivateTowerResponse:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.TerminateSession", hints=_moot("session_id"))
async def terminate_session(
    node: HandlerContext, _: wt.TerminateSessionRequest
) -> wt.TerminateSessionResponse:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.Stats")
async def stats(node: HandlerContext, _: wt.StatsRequest) -> wt.StatsResponse:
    raise request_error(NOT_ACTIVE)


@serve(f"{SERVICE}.Policy", hints=_moot("policy_type"))
async def policy(node: HandlerContext, _: wt.PolicyRequest) -> wt.PolicyResponse:
    raise request_error(NOT_ACTIVE)
