"""The generated modules are current, and our .proto files agree with those of LND's npm client."""

import subprocess
import sys
from pathlib import Path

import pytest
from generate_stubs import PROTOS, ROOT, generate
from google.protobuf import descriptor_pb2, descriptor_pool
from missing import missing

from lndapi.table import CALLS

THEIRS = Path(__file__).parents[1] / "interop" / "npm" / "node_modules" / "lightning" / "grpc" / "protos"


def generated(root):
    return {path.name: path.read_text() for path in (root / PROTOS).glob("*_pb2.py*")}


def test_the_generated_modules_are_current(tmp_path):
    generate(tmp_path)
    fresh, committed = generated(tmp_path), generated(ROOT)
    stale = sorted(name for name in fresh | committed if fresh.get(name) != committed.get(name))
    assert fresh
    assert not stale, "run tests/lndapi/generate_stubs.py"


def shape(message, found):
    """{(message, field number): (name, type, repeated)}, of the messages within it too."""
    for field in message.fields:
        if (message.full_name, field.number) not in found:
            found[message.full_name, field.number] = (field.name, field.type, field.is_repeated)
            if field.message_type:
                shape(field.message_type, found)
    return found


@pytest.mark.interop
def test_calls_and_fields_are_those_of_the_npm_client(tmp_path):
    """It is older than LND 0.21, so each side has some fields that the other lacks."""
    if not THEIRS.exists():
        missing("npm's `lightning` is not installed; run `make peers`")
    names = ("lightning", "router", "invoices", "walletkit", "chainnotifier", "signer", "wtclient", "verrpc")
    protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{THEIRS}", "--include_imports"]
    subprocess.run([*protoc, f"-o{tmp_path / 'set'}", *(f"{name}.proto" for name in names)], check=True)
    pool, ours, theirs = descriptor_pool.DescriptorPool(), {}, {}
    for file in descriptor_pb2.FileDescriptorSet.FromString((tmp_path / "set").read_bytes()).file:
        pool.Add(file)
    for call in CALLS:
        try:
            method = pool.FindMethodByName(f"{call.service}.{call.name}")
        except KeyError:
            continue
        assert (call.hears, call.streams) == (method.client_streaming, method.server_streaming)
        for one, other in ((call.request, method.input_type), (call.response, method.output_type)):
            shape(one.DESCRIPTOR, ours)
            shape(other, theirs)
    shared = ours.keys() & theirs.keys()
    assert len(shared) > 0.9 * len(ours)
    assert {key: ours[key] for key in shared} == {key: theirs[key] for key in shared}
