"""No call of LND's API is "not found": each reaches its handler, or says why not and what to use instead."""

import datetime as dt
import re
from pathlib import Path

import grpc
import pytest

from lndapi.authorization import CallAuthorizer
from lndapi.backend import BackendClient
from lndapi.credentials import CredentialFiles
from lndapi.errors import GrpcCode, LndError
from lndapi.events import EventFanout
from lndapi.node import HandlerContext
from lndapi.rest import ROUTES
from lndapi.rpc import GrpcServer
from lndapi.table import CALLS
from lndapi.unserved import UNSERVED

LND_CALLS = [line.split() for line in Path(__file__).with_name("lnd_calls.txt").read_text().splitlines()[1:]]
SERVED = {call.uri: call for call in CALLS}
REASONS = {call.uri: call.reason for call in UNSERVED}


def test_the_two_tables_hold_lnds_calls_and_each_refusal_names_a_way():
    assert SERVED.keys() | REASONS.keys() == {uri for uri, _, _ in LND_CALLS}
    assert [uri for uri, reason in REASONS.items() if "; use " not in reason] == []


def test_every_rest_path_reaches_its_call():
    for uri, verb, template in LND_CALLS:
        path = re.sub(r"\{.*?\}", "1", template)
        if uri in SERVED:
            assert ROUTES.find(verb, path).call.uri == uri
            continue
        with pytest.raises(LndError, match=re.escape(REASONS[uri])) as refused:
            ROUTES.find(verb, path)
        assert refused.value.code is GrpcCode.UNIMPLEMENTED


async def test_every_grpc_method_is_answered(tmp_path):
    files = CredentialFiles(tmp_path, "regtest")
    gate = CallAuthorizer(files.fill((), dt.datetime.now(dt.UTC)))
    backend = BackendClient(f"unix:{tmp_path / 'absent'}")
    server = GrpcServer(HandlerContext(backend, EventFanout(backend)), gate, files, "127.0.0.1:0")
    await server.start()
    trust = grpc.ssl_channel_credentials(files.certificate.read_bytes())
    expected = {uri: "expected 1 macaroon" for uri, call in SERVED.items() if call.permissions}
    expected = REASONS | expected | {"/lnrpc.Lightning/SendPaymentSync": "LND 0.21 has no such call"}
    try:
        async with grpc.aio.secure_channel(server.address, trust) as channel:
            for uri, text in expected.items():
                with pytest.raises(grpc.aio.AioRpcError) as refused:
                    await channel.unary_unary(uri)(b"")
                assert text in refused.value.details(), uri
    finally:
        await server.stop()
