"""Where a standby that was set up by hand sends a call, and where it must not."""

import socket

import pytest

from node.backend.api.leader_client import CannotForward, endpoint_of
from node.backend.api.server import Rights
from node.config.model import BackendConfig
from node.config.stored import LeaderApiInfo

HERE = socket.gethostname()


@pytest.mark.parametrize(
    ("api", "address"),
    [
        (LeaderApiInfo("other", "10.0.0.21:9739", True), "10.0.0.21:9739"),
        (LeaderApiInfo(HERE, "0.0.0.0:9739", True), "127.0.0.1:9739"),
        (LeaderApiInfo(HERE, "unix:/a/api.sock", True), "unix:/a/api.sock"),
    ],
)
def test_the_call_carries_the_callers_own_password(api, address):
    endpoint = endpoint_of(api, BackendConfig(api_password="all"), Rights.READ, "Basic cmVhZA==")
    assert (endpoint.address, endpoint.headers["Authorization"]) == (address, "Basic cmVhZA==")


@pytest.mark.parametrize(
    ("api", "says"),
    [
        (LeaderApiInfo(HERE, "unix:/a/api.sock"), "would give this caller every right"),
        (LeaderApiInfo("other", "unix:/a/api.sock", True), "an address that this host reaches"),
        (LeaderApiInfo("other", "127.0.0.1:9739", True), "an address that this host reaches"),
        (LeaderApiInfo("other", "0.0.0.0:9739", True), "an address that this host reaches"),
        (LeaderApiInfo("other", "10.0.0.21:9739", True, True), "set tls.authority"),
        (None, "takes no forwarded calls"),
    ],
)
def test_a_call_goes_neither_to_the_wrong_host_nor_with_more_rights(api, says):
    with pytest.raises(CannotForward, match=says):
        endpoint_of(api, BackendConfig(), Rights.READ, "Basic cmVhZA==")
