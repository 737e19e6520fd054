"""An API's commands without a node behind them."""

from node.backend.api.commands import Commands
from node.errors import AlreadyDone, DoesNotExist, Refused


class FewCommands(Commands):
    """Answers without a node behind it."""

    def __init__(self) -> None:
        pass

    async def getinfo(self):
        return {"node_id": "02"}

    async def onion_address(self, *, address: str = "", announce: bool = True):
        return {"address": address, "announced": announce}

    async def keysend(
        self, *, node_id: str, amount_msat: int, max_fee_msat: int | None = None, timeout_s: float = 60.0
    ):
        return {"to": node_id, "amount_msat": amount_msat, "timeout_s": timeout_s}

    async def splice(self, **arguments):
        return arguments

    async def disconnect(self, *, node_id: str):
        raise Refused("this peer is not connected")

    async def received(self, *, payment_hash: str):
        raise DoesNotExist("no such payment")

    async def cancel(self, *, payment_hash: str):
        raise AlreadyDone("it is cancelled")

    async def events(self, *, kinds: list[str] | None = None):
        async def told():
            yield {"kind": "missed", "events": 0}
            yield {"kind": "block", "height": 7}

        return told()

    async def graph(self):
        raise ZeroDivisionError("a secret that no user should read")
