"""While the database is away, API calls fail with its alarm instead of hanging."""

import asyncio

import msgspec
import pytest

from node.backend.api.database_guard import database_deadline
from node.backend.api.standby_api import StandbyApi
from node.backend.store.store import StoreUnavailable
from node.config.model import BackendConfig
from node.runtime.diagnosis.database import database_unavailable
from node.runtime.runtime import SystemRuntime

AWAY = database_unavailable("database: connection refused")


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr("node.backend.api.database_guard.PATIENCE_S", 0.0)
    monkeypatch.setattr("node.backend.api.standby_api.ALARMS_WAIT_S", 0.01)
    monkeypatch.setattr("node.backend.api.standby_api.OUTAGE_PATIENCE_S", 0.0)


@pytest.mark.parametrize("name", ["payments", "invoices", "getconfig"])
async def test_a_read_that_waits_is_given_up(name):
    with pytest.raises(StoreUnavailable, match=f"{name}: the database does not answer: connection refused"):
        async with database_deadline(name, lambda: AWAY):
            await asyncio.Event().wait()


async def test_a_change_is_refused_before_it_begins_and_never_afterwards():
    done, outage = [], []
    async with database_deadline("invoice", lambda: next(iter(outage), None)):
        outage.append(AWAY)
        for _ in range(5):
            await asyncio.sleep(0)
        done.append("first")
    with pytest.raises(StoreUnavailable, match="Nothing was done"):
        async with database_deadline("invoice", lambda: AWAY):
            done.append("second")
    async with database_deadline("stop", lambda: AWAY):
        done.append("stop")
    assert done == ["first", "stop"]


async def test_a_standby_without_a_leader_names_the_database():
    standby = StandbyApi(BackendConfig(), SystemRuntime(lambda *_: None))

    async def post(name: str):
        sent, arrived = asyncio.Queue(), asyncio.Queue()
        arrived.put_nowait({"type": "http.request", "body": b""})
        await standby(
            {"type": "http", "method": "POST", "path": f"/{name}", "headers": []}, arrived.get, sent.put
        )
        sent.get_nowait()
        return msgspec.json.decode(sent.get_nowait()["body"])

    assert [alarm["code"] for alarm in await post("alarms")] == ["leader_unreachable"]
    standby.note_database_error("database: connection refused")
    assert await post("alarms") == [AWAY.info]
    assert AWAY.text in (await post("payments"))["error"]
