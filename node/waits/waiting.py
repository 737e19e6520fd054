"""One pending wait: what a channel, payment, order or peer is waiting for."""

from msgspec import Struct

from node.waits.wait_table import WaitKind
from node.wire.ids import NodeId


class PendingWait(Struct, frozen=True, gc=False):
    wait: WaitKind
    id: bytes = b""  # a channel id, node id, payment hash or order id
    peer: NodeId | None = None
    number: int = 0  # tells a wait from the next of its kind, such as a commitment number
    due_s: float | None = None  # the subject's own deadline, by `Runtime.now`
    due_height: int | None = None
    since_height: int | None = None  # if the start is stored; else blocks count from when it was first seen
    txid: bytes = b""
    detail: str = ""

    @property
    def status(self) -> str:
        line = f"waiting for {self.wait.row.awaited}"
        return f"{line} ({self.detail})" if self.detail else line

    @property
    def remedy(self) -> str:
        peer = (self.peer or b"").hex()
        return self.wait.row.remedy.format(id=self.id.hex(), peer=peer, txid=self.txid[::-1].hex())
