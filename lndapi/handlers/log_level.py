"""LND's DebugLevel. Its two subsystems are processes: the leading backend, and this one."""

from lndapi.calls import serve
from lndapi.errors import request_error
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.errors import Refused
from node.runtime import logs
from node.schema.status import LogLevel

BACKEND, LND_API = SUBSYSTEMS = ("BACKEND", "LNDAPI")
LEVELS: dict[str, LogLevel] = {
    "trace": "debug",
    "debug": "debug",
    "info": "info",
    "warn": "warning",
    "error": "error",
}
SHOWN: dict[str | None, str] = {
    "debug": "DBG",
    "info": "INF",
    "warning": "WRN",
    "error": "ERR",
    None: "unknown",
}


@serve("lnrpc.Lightning.DebugLevel", reads="show level_spec")
async def debug_level(node: HandlerContext, request: ln.DebugLevelRequest) -> ln.DebugLevelResponse:
    if request.show:
        return ln.DebugLevelResponse(sub_systems=" ".join(SUBSYSTEMS))
    levels = _parsed(request.level_spec)
    backend = (await node.api.loglevel(level=levels.get(BACKEND)))["level"]
    if LND_API in levels:
        try:
            logs.set_level(levels[LND_API])
        except Refused as error:
            raise request_error(str(error)) from error
    return ln.DebugLevelResponse(sub_systems=f"{BACKEND}={SHOWN[backend]}, {LND_API}={SHOWN[logs.level()]}")


def _parsed(spec: str) -> dict[str, LogLevel]:
    """Of `LEVEL,SUBSYSTEM=LEVEL,...`. Raises LndError."""
    levels: dict[str, LogLevel] = {}
    for part in spec.split(","):
        subsystem, _, name = part.rpartition("=")
        if name not in LEVELS:
            raise request_error(f"the specified debug level [{name:.40}] is invalid")
        if subsystem and subsystem not in SUBSYSTEMS:
            raise request_error(
                f"the specified subsystem [{subsystem:.40}] is invalid -- supported subsystems are [{' '.join(SUBSYSTEMS)}]"
            )
        levels |= dict.fromkeys([subsystem] if subsystem else SUBSYSTEMS, LEVELS[name])
    return levels
