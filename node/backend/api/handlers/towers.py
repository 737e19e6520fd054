"""API handlers: the watchtowers."""

import re

from node.backend.api import arguments
from node.backend.api.handlers.base import Handlers
from node.backend.api.tower_alarms import tower_state
from node.backend.towers.uploader import SESSION_UPDATES, TowerUploader
from node.config.addresses import join_address
from node.crypto.keys import is_valid_point
from node.errors import Invalid
from node.inputs.addresses import check_announceable, parse_address
from node.schema.towers import TowerInfo, TowerSessionInfo, TowersInfo
from node.wire.wtwire import DEFAULT_PORT


class TowerHandlers(Handlers):
    async def towers(self, *, sessions: bool) -> TowersInfo:
        node = self._node
        return {
            "towers": [self._info(each, sessions=sessions) for each in node.towers.by_key.values()],
            "feerate_per_kw": node.config.towers.feerate_per_kw,
            "max_backlog": node.config.towers.max_backlog,
            "states_per_session": SESSION_UPDATES,
            "too_small": node.towers.too_small,
        }

    async def addtower(self, *, tower: str) -> TowerInfo:
        key, address = _parse_tower(tower)
        if not address and key not in self._node.towers.by_key:
            raise Invalid("tower: has no address; use KEY@HOST or KEY@HOST:PORT")
        added = self._node.towers.add(key, address)
        await self._node.journal.stored()
        return self._info(added)

    async def removetower(self, *, tower: str) -> TowersInfo:
        self._node.towers.remove(*_parse_tower(tower))
        await self._node.journal.stored()
        return await self.towers(sessions=False)

    async def deactivatetower(self, *, tower: str) -> TowerInfo:
        changed = self._node.towers.deactivate(_parse_tower(tower)[0])
        await self._node.journal.stored()
        return self._info(changed)

    async def endtowersession(self, *, session_id: str) -> TowersInfo:
        self._node.towers.terminate(arguments.hex_bytes(session_id, "session_id", 33))
        await self._node.journal.stored()
        return await self.towers(sessions=False)

    def _info(self, tower: TowerUploader, *, sessions: bool = False) -> TowerInfo:
        record, (state, failure) = tower.record, tower_state(self._node, tower)
        return {
            "key": record.key.hex(),
            "addresses": list(record.addresses),
            "member": record.member or None,
            "state": state,
            "failure": failure,
            "backed_up": record.backed_up,
            "backlog": tower.backlog,
            "missed": record.missed,
            "session_count": len(tower.accepted),
            "sessions_created": record.sessions_created,
            "sessions_retired": record.sessions_retired,
            "sessions": self._sessions(tower) if sessions else None,
        }

    def _sessions(self, tower: TowerUploader) -> list[TowerSessionInfo]:
        return [
            {
                "session_id": self._node.towers.dialler.session_id(each.index).hex(),
                "open": not each.is_retired,
                "states": each.applied,
                "max_states": each.max_updates,
                "feerate_per_kw": each.feerate_per_kw,
            }
            for each in tower.accepted
        ]


def _parse_tower(text: str) -> tuple[bytes, str]:
    """The key, and HOST:PORT if there is an address. Raises Invalid."""
    key_text, at, address = text.strip().partition("@")
    key = arguments.hex_bytes(key_text, "tower", 33)
    if not is_valid_point(key):
        raise Invalid(f"tower: {key.hex()} is not a valid compressed public key; check it for typos")
    if not at:
        return key, ""
    if address[:1] in ("", ":"):
        raise Invalid("tower: has no host after the @; use KEY@HOST or KEY@HOST:PORT")
    if re.fullmatch(r"[^:]*|\[.*\]", address):
        address += f":{DEFAULT_PORT}"
    check_announceable(address, "tower")
    return key, join_address(*parse_address(address, "tower")[1:])
