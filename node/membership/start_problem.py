"""A reason why a backend does not start, as its checks of bitcoind and of the database report it."""

from msgspec import Struct


class StartProblem(Struct, frozen=True):
    text: str
    remedy: str
    is_passing: bool = False  # the backend waits for it to end, and exits on any other

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}" if self.remedy else self.text
