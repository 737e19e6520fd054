"""Calls about the node's settings, and about the backends that share them."""

from typing import Any

import msgspec

from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.errors import Invalid
from node.runtime.addresses import is_loopback
from node.runtime.config import scope


class SettingsCalls(Calls):
    async def getconfig(self) -> View:
        """Return the node's stored settings by key, their version, and the last changes.

        `pending` lists the keys that wait for a restart. `overridden` lists those in which `setconfig` has replaced
        the value of the leader's file.
        """
        settings = self._node.settings
        record = settings.record
        file = record.files.get(settings.name, {})
        view = {
            "version": record.version,
            "values": settings.values,
            "pending": settings.pending,
            "overridden": [key for key in record.commanded if key in file and file[key] != record.value(key)],
            "history": msgspec.to_builtins(list(record.history)),
        }
        await self._node.journal.stored()
        return view

    async def setconfig(
        self,
        *,
        values: dict[str, Any] | None = None,
        unset: tuple[str, ...] = (),
        if_version: int | None = None,
    ) -> View:
        """Change settings of the node, all or none: `values` by key, and `unset` keys back to their defaults.

        A value may be given as text. Every running backend checks the change first, and `unchecked` names the
        standbys that did not. With `if_version`, it is refused if the settings have changed since that version.
        """
        if not values and not unset:
            raise Invalid('values: is empty; give keys and values, such as {"alias": "mynode"}, or `unset`')
        wanted = {key: scope.parsed(key, value) for key, value in (values or {}).items()}
        for key in unset:
            scope.check_key(key)
            if key in (values or ()):
                raise Invalid(f"unset: {key} is in `values` too; name it once")
            wanted[key] = scope.DEFAULTS[key]
        if wanted.get("tor.only"):
            self._check_frontends_are_hidden()
        settings = self._node.settings
        unchecked = await settings.change(wanted, if_version)
        return {
            "version": settings.record.version,
            "values": wanted,
            "pending": settings.pending,
            "unchecked": unchecked,
        }

    def _check_frontends_are_hidden(self) -> None:
        """One that is not would exit when it hears of `tor.only`."""
        for name, link in self._node.switchboard.links.items():
            if link.address and not is_loopback(link.address):
                raise Invalid(
                    f"tor.only: true: the frontend {name} listens at {link.address}; set its `listen` to a "
                    "loopback address first"
                )

    async def backends(self) -> list[View]:
        """List the leader and the standbys with their releases, and the keys in which their files differ."""
        node, settings = self._node, self._node.settings
        await settings.read_reports()
        found = [(settings.name, "leader", node.version)] + [
            (name, "standby" if settings.is_up(name) else "down", each.report.release)
            for name, each in settings.standbys.items()
        ]
        return [
            {"name": name, "state": state, "version": version, "differs": settings.differences(name)}
            for name, state, version in found
        ]

    async def role(self) -> View:
        """Say whether this backend leads or stands by. A standby answers this call itself."""
        return {"role": "leader", "version": self._node.version, "leader": self._node.settings.name}
