"""The API client of one `lnnode` command."""

from functools import partial
from pathlib import Path

from node.schema.api import BlockingApi

ANSWER_S = 60.0


class CommandClient(BlockingApi):
    """The API client of one `lnnode` command. `config`: the file that gave its address, if one did."""

    address = password = ""
    config: Path | None = None

    @classmethod
    def at(
        cls, api: str, password: str = "", authority: str = "", config: Path | None = None
    ) -> "CommandClient":
        """A client for this API. Empty arguments are taken from `config`."""
        from node.runtime.http.api_client import ApiAccess, api_in, call  # noqa: PLC0415 - a frontend never needs it

        filed = ApiAccess("") if config is None else api_in(config)
        place = ApiAccess(api or filed.address, password or filed.password, authority or filed.authority)
        client = cls(partial(call, place, answer_s=ANSWER_S))
        client.address, client.password, client.config = (
            place.address,
            place.password,
            None if api else config,
        )
        return client

    def within(self, answer_s: float) -> "CommandClient":
        """The same node, with another timeout for its answers."""
        return CommandClient(partial(self.call, answer_s=answer_s))
