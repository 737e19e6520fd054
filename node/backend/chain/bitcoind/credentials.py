"""bitcoind's RPC credentials, from the configuration or its cookie file."""

from pathlib import Path

from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.backend.chain.bitcoind.rpc import Credentials
from node.config.bitcoind import BitcoindConfig, BitcoindFallbackConfig
from node.config.tower import TowerBitcoindConfig
from node.errors import Misconfigured
from node.inputs.files import decode_text


def credentials(
    config: BitcoindConfig | BitcoindFallbackConfig | TowerBitcoindConfig, field: str = "bitcoind"
) -> Credentials:
    if config.user:
        return lambda: (config.user, config.password)
    cookie = Path(config.cookie_file).expanduser()

    def read() -> tuple[str, str]:
        try:
            text = decode_text(cookie.read_bytes(), f"{field}.cookie_file: {cookie}")
        except FileNotFoundError as error:  # bitcoind writes it when it starts, and removes it when it ends
            raise ChainUnavailable(
                f"{field}.cookie_file: {cookie} is not there; start bitcoind, or name its .cookie"
            ) from error
        except OSError as error:
            raise Misconfigured(
                f"{field}.cookie_file: {cookie}: {error.strerror}; let our user read it, or set user and password"
            ) from error
        user, _, password = text.strip().partition(":")
        return user, password

    return read
