"""Follows the node's CA through a rotation, in a copy of `api_authority`."""

import asyncio
from contextlib import suppress
from pathlib import Path

from lndapi.backend import BackendClient
from lndapi.errors import LndError
from node.errors import Refused
from node.runtime import logs
from node.runtime.private_files import write_private
from node.schema.api import AsyncApi

FILE = "api_authority.pem"
INTERVAL_S = 2.0

log = logs.get("lnd-api")


class FollowedAuthority:
    def __init__(self, configured: Path, directory: Path) -> None:
        """Raises Refused."""
        self._configured = configured
        self.path = directory / FILE
        self._source = directory / f"{FILE}.source"  # the configured file, as it was when it was copied
        try:
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._take_configured()
        except OSError as error:
            raise Refused(
                f"api_authority: {error.filename}: {error.strerror}; name the file authority.pem of `lnnode certs`"
            ) from error

    def _take_configured(self) -> None:
        """A file that the operator has replaced beats what the node has said."""
        given = self._configured.read_bytes()
        if not (self.path.exists() and self._source.exists() and self._source.read_bytes() == given):
            write_private(self.path, given)
            write_private(self._source, given)

    async def follow(self, backend: BackendClient) -> None:
        """Until cancelled. The CA that is trusted so far authenticates each answer."""
        said = ""
        while True:
            try:
                self._take_configured()
                with suppress(LndError):  # the node is away, or of 0.5.0
                    bundle = (await AsyncApi(backend, backend.lines).authorities())["certificates"].encode()
                    if bundle not in (b"", self.path.read_bytes()):
                        write_private(self.path, bundle)
            except (OSError, Refused) as error:
                if str(error) != said:
                    log.error("certificate_not_written", error=str(error))
                said = str(error)
            await asyncio.sleep(INTERVAL_S)
