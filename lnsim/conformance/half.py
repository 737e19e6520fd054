"""What one side of a channel has said, and what both have on their way."""

from msgspec import Struct

from lnsim.conformance.commitment import Party

KEPT = 4  # commitments of which is remembered what they covered: the newest, the one before, and what may be undone


class Htlc(Struct, eq=False):
    """Mutable. `added` and `removed` are places in what either side has said."""

    by: int  # which side offered it
    id: int
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int
    added: int
    removed: int | None = None
    is_paid: bool = False
    is_undone: bool = False  # no signature covered it when the connection was lost


class Covered(Struct, frozen=True):
    """How much a signature covers: so many updates of the one who signs, and of the other."""

    own: int = 0
    others: int = 0


class Half:
    """One side, mutable. Commitment 0 is that of the opening."""

    def __init__(self, party: Party, first_point: bytes) -> None:
        self.party = party
        self.said = 0  # updates, but for those that were undone
        self.signed = 0  # the newest commitment of the other side that it signed
        self.revoked = 0  # so many commitments of its own it gave up
        self.covered = {0: Covered()}  # by commitments of the other side
        self.points = {0: first_point}  # of its own commitments
        self.secrets: dict[int, bytes] = {}  # the last ones that it gave away, by how many that made
        self.next_id = 0
        self.is_leaving = False  # it said shutdown

    def sign(self, covered: Covered) -> None:
        self.signed += 1
        self.covered[self.signed] = covered
        self.covered.pop(self.signed - KEPT, None)

    def revoke(self, secret: bytes, next_point: bytes) -> None:
        self.revoked += 1
        self.secrets[self.revoked] = secret
        self.secrets.pop(self.revoked - KEPT, None)
        self.points[self.revoked + 1] = next_point
        self.points.pop(self.revoked - KEPT, None)
