"""Other people's tools work with the OpenAPI document that a running node serves."""

import json
import subprocess
from pathlib import Path

import pytest
from missing import installed

from lnsim.testing import Cluster
from node.schema.api import CALLS
from node.schema.call import Stream

pytestmark = pytest.mark.e2e

# Random arguments would have these dial any address, use any path, run any command, or end the test.
UNSAFE = ("connect", "addtower", "backup", "recover", "setconfig", "stop")
STREAMS = [name for name, call in CALLS.items() if isinstance(call, Stream)]
CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
PROGRAM = """
import base64, json, sys
from generated import AuthenticatedClient
from generated.api.invoices import invoice
from generated.api.payments import pay
from generated.models import InvoiceArguments, PayArguments

url, password, theirs = sys.argv[1:]
client = AuthenticatedClient(url, base64.b64encode(f":{password}".encode()).decode(), prefix="Basic")
ours = invoice.sync(client=client, body=InvoiceArguments(amount_msat=21_000, description="tea"))
paid = pay.sync(client=client, body=PayArguments(bolt11=theirs))
refused = pay.sync(client=client, body=PayArguments(bolt11=theirs))
print(json.dumps([ours.bolt11, paid.status, paid.preimage, refused.code]))
"""


@pytest.fixture(scope="module")
def tools() -> Path:
    return Path(installed("schemathesis")).parent


@pytest.fixture(scope="module")
def cluster(tools):
    with Cluster(peers=1, frontends=1, tcp=True) as started:
        yield started


def run(directory: Path, *argv) -> str:
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_a_generated_client_creates_and_pays_invoices(tools, cluster, tmp_path):
    (tmp_path / "openapi.json").write_text(json.dumps(cluster.node.call("openapi.json")))
    (tmp_path / "generator.json").write_text('{"post_hooks": []}')
    options = "--path openapi.json --config generator.json --meta none --output-path generated"
    warnings = run(tmp_path, tools / "openapi-python-client", "generate", *options.split())
    # It reads no streams, and understands all the rest.
    assert {line.split()[3] for line in warnings.splitlines() if line.startswith("WARNING")} == {
        f"/{name}" for name in STREAMS
    }
    (peer,) = cluster.peers
    theirs = peer.invoice(34_000, "cake")

    said = run(
        tmp_path,
        tools / "python",
        "-c",
        PROGRAM,
        f"http://{cluster.api}",
        cluster.api_password,
        theirs.bolt11,
    )

    ours, status, preimage, code = json.loads(said)
    assert (status, preimage, code) == (
        "settled",
        peer.received(theirs.payment_hash).preimage,
        "already_paid",
    )
    assert cluster.node.received(peer.pay(ours).payment_hash).received_msat == 21_000


def test_the_server_conforms_to_its_document(tools, cluster, tmp_path):
    left_out = {*UNSAFE, *STREAMS}
    # Its reuse of values from earlier answers fails on nested arrays, and would make the requests differ between runs.
    (tmp_path / "schemathesis.toml").write_text("[phases.fuzzing.extra-data-sources]\nresponses = false\n")
    report = run(
        tmp_path,
        *(
            tools / "schemathesis",
            "run",
            f"http://{cluster.api}/openapi.json",
            f"--auth=user:{cluster.api_password}",
        ),
        *(f"--exclude-operation-id={name}" for name in sorted(left_out)),
        *(f"--checks={CHECKS}", "--phases=fuzzing", "--mode=all", "--max-examples=3", "--seed=1"),
        *("--generation-database=none", "--suppress-health-check=all", "--request-timeout=60", "--no-color"),
    )
    assert f"Tested: {len(CALLS) - len(left_out)}" in report
