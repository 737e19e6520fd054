"""Reaches the node's settings: through a backend if one answers, else in the database."""

# ruff: noqa: PLC0415 - a frontend never needs these
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from node.access.command_client import CommandClient
from node.config.addresses import split_address
from node.config.default_files import find_node_configs
from node.config.loading import kind_of_file, load
from node.config.model import BackendConfig, StandaloneConfig
from node.config.scope import Values
from node.errors import Refused
from node.runtime.directory_owner import operator_name
from node.runtime.socket_files import is_listened_on
from node.schema.status import ChangedSettings, StoredSettings

if TYPE_CHECKING:
    from node.access.offline_settings import OfflineSettings

CHANGE_S = 180.0  # each backend makes a trial backup, after the changes that came first
MAX_AUTHOR_CHARACTERS = 60


class SettingsAccess:
    def __init__(self, node: CommandClient, command: str = "") -> None:
        """`command`: for the history, if it is not `lnnode config`. Reads the settings; raises Refused."""
        from node.runtime.http.api_client import BackendUnreachable

        self._node = node
        name = "".join(filter(str.isprintable, operator_name()))[:MAX_AUTHOR_CHARACTERS]
        self._author = f"{name} ({command})" if command else name
        self._offline: OfflineSettings | None = None
        if node.config is not None and (host := self.host) is not None:
            address = host[1].local_api_address
            if address != host[1].api_address and is_listened_on(address):
                self._node = CommandClient.at(address, node.password)
        try:
            self.stored: StoredSettings = self._node.getconfig()
        except BackendUnreachable as error:
            if self.host is None or not self.host[1].directory.is_dir():
                raise
            try:
                self._offline = _offline(*self.host)
                self.stored = self._offline.getconfig()
            except Refused as other:
                raise BackendUnreachable(
                    f"no backend answers, and: {other}", error_code=error.error_code
                ) from other

    @cached_property
    def host(self) -> tuple[Path | None, BackendConfig] | None:
        """The file, if any, and the configuration of the backend on this host that the command is meant for."""
        from node.runtime.http.api_client import config_in

        node = self._node
        for path in [node.config] if node.config else [*find_node_configs(), None]:
            with suppress(Refused):
                config = load(BackendConfig, None) if path is None else config_in(path)
                if node.config or split_address(config.api_address) == split_address(node.address):
                    return path, config
        return None

    @property
    def is_offline(self) -> bool:
        return self._offline is not None

    @property
    def has_rollback(self) -> bool:
        """A backend of 0.4.0 has neither that nor authors."""
        return "programs_need_local_socket" in set(self.stored)

    def change(
        self,
        values: Values | None = None,
        unset: Sequence[str] = (),
        *,
        if_version: int | None = None,
        to_version: int | None = None,
        force: bool = False,
    ) -> ChangedSettings:
        """Raises Refused."""
        target = self._offline or self._node.within(CHANGE_S)
        if self.has_rollback:
            return target.setconfig(
                values=values,
                unset=unset,
                if_version=if_version,
                to_version=to_version,
                author=self._author,
                force=force,
            )
        if to_version is not None:
            raise Refused(
                "the backend runs an older release, which has no rollback; `lnnode upgrade --check` shows what is "
                "left to upgrade"
            )
        return target.setconfig(values=values, unset=unset, if_version=if_version)


def _offline(path: Path | None, config: BackendConfig) -> "OfflineSettings":
    from node.access.offline_settings import OfflineSettings

    is_standalone = path is not None and kind_of_file(path) == "standalone"
    return OfflineSettings(config, load(StandaloneConfig, path).listen if is_standalone else "")
