"""Asks whether a backend could follow the chain. Leader and standby ask alike, so their answers compare."""

import asyncio
from collections.abc import Callable, Sequence

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_start import bitcoind_problems
from node.config.model import BackendConfig
from node.errors import Refused

INTERVAL_S = 2.0
TIMEOUT_S = 8.0  # bitcoind answers nothing while it connects a block


class ChainProbe:
    def __init__(self, clients: Sequence[ChainClient], config: Callable[[], BackendConfig]) -> None:
        """One of `clients` is enough."""
        self._clients = clients
        self._config = config
        self.problem = ""
        self.height = 0
        self.count = 0

    async def run(self) -> None:
        while True:
            answers = await asyncio.gather(*map(self._ask, self._clients))
            self.problem, self.height = max(answers, key=lambda answer: (not answer[0], answer[1]))
            self.count += 1
            await asyncio.sleep(INTERVAL_S)

    async def _ask(self, client: ChainClient) -> tuple[str, int]:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                if problems := await bitcoind_problems(client, self._config(), has_channels=True):
                    return f"its bitcoind is not ready: {problems[0]}", 0
                return "", (await client.state()).tip.height
        except TimeoutError:
            return f"its bitcoind does not answer within {TIMEOUT_S:g} s", 0
        except Refused as error:
            return f"its bitcoind does not answer: {error}", 0
