"""The watchtower client calls. The node has none, so they answer as an LND with wtclient disabled."""

from lndapi.calls import serve
from lndapi.errors import wrong
from lndapi.node import Node
from lndapi.protos import wtclient_pb2 as wt

NOT_ACTIVE = "watchtower client not active"
SERVICE = "wtclientrpc.WatchtowerClient"


def _moot(fields: str) -> dict[str, str]:
    return dict.fromkeys(fields.split(), "the call fails in any case")


@serve(f"{SERVICE}.ListTowers", hints=_moot("include_sessions exclude_exhausted_sessions"))
async def list_towers(node: Node, _: wt.ListTowersRequest) -> wt.ListTowersResponse:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.GetTowerInfo", hints=_moot("pubkey include_sessions exclude_exhausted_sessions"))
async def get_tower_info(node: Node, _: wt.GetTowerInfoRequest) -> wt.Tower:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.AddTower", hints=_moot("pubkey address"))
async def add_tower(node: Node, _: wt.AddTowerRequest) -> wt.AddTowerResponse:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.RemoveTower", hints=_moot("pubkey address"))
async def remove_tower(node: Node, _: wt.RemoveTowerRequest) -> wt.RemoveTowerResponse:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.DeactivateTower", hints=_moot("pubkey"))
async def deactivate_tower(node: Node, _: wt.DeactivateTowerRequest) -> wt.DeactivateTowerResponse:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.TerminateSession", hints=_moot("session_id"))
async def terminate_session(node: Node, _: wt.TerminateSessionRequest) -> wt.TerminateSessionResponse:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.Stats")
async def stats(node: Node, _: wt.StatsRequest) -> wt.StatsResponse:
    raise wrong(NOT_ACTIVE)


@serve(f"{SERVICE}.Policy", hints=_moot("policy_type"))
async def policy(node: Node, _: wt.PolicyRequest) -> wt.PolicyResponse:
    raise wrong(NOT_ACTIVE)
