"""Whether a backend can serve, and which of two serves better."""

from msgspec import Struct

MAX_LAG_BLOCKS = 2  # two sound bitcoinds differ by no more
NO_FRONTEND = "no frontend reaches it"


class Fitness(Struct, frozen=True):
    """Each text says what is wrong, and is empty if nothing is.

    `height`: of its bitcoind, which it has asked `probes` times.
    `frontends`: those that reach it; None if that cannot be told.
    """

    chain: str = ""
    timers: str = ""
    disk: str = ""
    height: int = 0
    probes: int = 0
    frontends: tuple[str, ...] | None = None

    def is_behind(self, other: "Fitness") -> bool:
        return not (self.chain or other.chain) and self.height + MAX_LAG_BLOCKS < other.height

    def problems(self, other: "Fitness") -> tuple[str, ...]:
        """One text for each duty, the most important first: an unwatched chain and stopped timers lose funds."""
        return (
            self.chain
            or (f"its bitcoind is behind, at block {self.height}" if self.is_behind(other) else ""),
            self.timers,
            NO_FRONTEND if self.frontends == () and other.frontends else "",
            self.disk,
        )

    def worse_than(self, other: "Fitness") -> str:
        """Why the other backend would serve better; empty if it would not."""
        for ours, theirs in zip(self.problems(other), other.problems(self), strict=True):
            if bool(ours) != bool(theirs):
                return ours
        return ""
