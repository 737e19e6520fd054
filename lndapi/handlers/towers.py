"""The watchtower calls. All our channels share sessions of LND's anchor type."""

from lndapi.calls import serve
from lndapi.errors import request_error, unsupported
from lndapi.handlers.peers import checked_key
from lndapi.node import HandlerContext
from lndapi.protos import watchtower_pb2
from lndapi.protos import wtclient_pb2 as wt
from node.schema.towers import TowerInfo

SERVICE = "wtclientrpc.WatchtowerClient"
SESSION_FIELDS = "include_sessions exclude_exhausted_sessions"
KW_PER_VBYTE = 250
MAX_UINT32 = (1 << 32) - 1


def _tower(info: TowerInfo, request: wt.ListTowersRequest | wt.GetTowerInfoRequest) -> wt.Tower:
    sessions = [
        wt.TowerSession(
            id=bytes.fromhex(each["session_id"]),
            num_backups=each["states"],
            num_pending_backups=info["backlog"] if each["open"] else 0,
            max_backups=each["max_states"],
            sweep_sat_per_byte=each["feerate_per_kw"] // KW_PER_VBYTE,
            sweep_sat_per_vbyte=each["feerate_per_kw"] // KW_PER_VBYTE,
        )
        for each in info["sessions"] or ()
        if each["open"] or not request.exclude_exhausted_sessions
    ]
    is_active, shown = info["state"] != "inactive", sessions if request.include_sessions else []
    anchor = wt.TowerSessionInfo(
        active_session_candidate=is_active, num_sessions=len(sessions), sessions=shown, policy_type=wt.ANCHOR
    )
    return wt.Tower(
        pubkey=bytes.fromhex(info["key"]),
        addresses=info["addresses"],
        active_session_candidate=is_active,
        num_sessions=len(sessions),
        sessions=shown,
        session_info=[anchor],
    )


@serve(f"{SERVICE}.ListTowers", reads=SESSION_FIELDS)
async def list_towers(node: HandlerContext, request: wt.ListTowersRequest) -> wt.ListTowersResponse:
    found = await node.api.towers(sessions=True)
    return wt.ListTowersResponse(towers=[_tower(each, request) for each in found["towers"]])


@serve(f"{SERVICE}.GetTowerInfo", reads=f"pubkey {SESSION_FIELDS}")
async def get_tower_info(node: HandlerContext, request: wt.GetTowerInfoRequest) -> wt.Tower:
    key = checked_key(request.pubkey.hex())
    for each in (await node.api.towers(sessions=True))["towers"]:
        if each["key"] == key:
            return _tower(each, request)
    raise request_error("tower not found")


@serve(f"{SERVICE}.AddTower", reads="pubkey address")
async def add_tower(node: HandlerContext, request: wt.AddTowerRequest) -> wt.AddTowerResponse:
    await node.api.addtower(tower=f"{checked_key(request.pubkey.hex())}@{request.address}")
    return wt.AddTowerResponse()


@serve(f"{SERVICE}.RemoveTower", reads="pubkey address")
async def remove_tower(node: HandlerContext, request: wt.RemoveTowerRequest) -> wt.RemoveTowerResponse:
    key = checked_key(request.pubkey.hex())
    await node.api.removetower(tower=f"{key}@{request.address}" if request.address else key)
    return wt.RemoveTowerResponse()


@serve(f"{SERVICE}.DeactivateTower", reads="pubkey")
async def deactivate_tower(
    node: HandlerContext, request: wt.DeactivateTowerRequest
) -> wt.DeactivateTowerResponse:
    tower = await node.api.deactivatetower(tower=checked_key(request.pubkey.hex()))
    return wt.DeactivateTowerResponse(status=f"Successful deactivation of tower: {tower['key']}")


@serve(f"{SERVICE}.TerminateSession", reads="session_id")
async def terminate_session(
    node: HandlerContext, request: wt.TerminateSessionRequest
) -> wt.TerminateSessionResponse:
    session_id = checked_key(request.session_id.hex())
    await node.api.endtowersession(session_id=session_id)
    return wt.TerminateSessionResponse(status=f"Successful termination of session: {session_id}")


@serve(f"{SERVICE}.Stats")
async def stats(node: HandlerContext, _: wt.StatsRequest) -> wt.StatsResponse:
    """Summed over the towers, since each gets every state."""
    found = await node.api.towers()
    towers = found["towers"]
    return wt.StatsResponse(
        num_backups=min(MAX_UINT32, sum(each["backed_up"] for each in towers)),
        num_pending_backups=min(MAX_UINT32, sum(each["backlog"] for each in towers)),
        num_failed_backups=min(MAX_UINT32, found["too_small"] + sum(each["missed"] for each in towers)),
        num_sessions_acquired=sum(each["sessions_created"] for each in towers),
        num_sessions_exhausted=sum(each["sessions_retired"] for each in towers),
    )


@serve(f"{SERVICE}.Policy", reads="policy_type")
async def policy(node: HandlerContext, request: wt.PolicyRequest) -> wt.PolicyResponse:
    if request.policy_type not in (wt.LEGACY, wt.ANCHOR):
        raise unsupported("policy_type", "the node has no taproot channels")
    found = await node.api.towers()
    per_vbyte = found["feerate_per_kw"] // KW_PER_VBYTE
    return wt.PolicyResponse(
        max_updates=found["states_per_session"], sweep_sat_per_byte=per_vbyte, sweep_sat_per_vbyte=per_vbyte
    )


@serve("watchtowerrpc.Watchtower.GetInfo")
async def get_own_tower(
    node: HandlerContext, _: watchtower_pb2.GetInfoRequest
) -> watchtower_pb2.GetInfoResponse:
    """Of the first tower that has joined the cluster."""
    for tower in (await node.api.towers())["towers"]:
        if tower["member"] is not None:
            uris = [f"{tower['key']}@{address}" for address in tower["addresses"]]
            return watchtower_pb2.GetInfoResponse(
                pubkey=bytes.fromhex(tower["key"]), listeners=tower["addresses"], uris=uris
            )
    raise request_error("watchtower not active")
