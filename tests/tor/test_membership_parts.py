"""The parts of `lntor init` that need no Tor."""

import socket

import pytest
from coincurve import PrivateKey

from node.membership.join_protocol import JoinToken
from tor import handshake, key_backup, keyfile, service_state, status
from tor.config import OnionServiceConfig, TargetConfig, load
from tor.errors import PermanentError
from tor.following import targets_of
from tor.joining import LntorRoster, RosterFrontend, parse_token
from tor.service import check_version

# BOLT 8, "transport-initiator successful handshake"
NODE_ID = bytes.fromhex("028d7500dd4c12685d1f568b4c2b5048e8534b873319f3a8daa612b469132ec7f7")
ACT_TWO = bytes.fromhex(
    "0002466d7fcae563e5cb09a0d1870bb580344804617879a14949cf22285f1bae3f276e2470b93aac583c9ef6eafca3f730ae"
)


@pytest.mark.parametrize(("answer", "wanted"), [(ACT_TWO, True), (ACT_TWO[:-1] + b"\0", False), (b"", False)])
def test_only_the_node_passes_the_handshake(answer, wanted):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(answer)
        theirs.shutdown(socket.SHUT_WR)
        assert handshake.is_node(ours, NODE_ID, PrivateKey(b"\x12" * 32)) is wanted


def test_a_wrapped_token_is_read_and_a_wrong_one_is_refused_unseen():
    text = JoinToken("tor", "5ec2e7", ("ab",), ("10.0.0.21:9737",)).text
    assert parse_token(f" '{text[:30]}\n{text[30:]}'\n").secret == "5ec2e7"
    for wrong in (text[:-9], text[8:], JoinToken("frontend", "5ec2e7", ("ab",), ("10.0.0.21:9737",)).text):
        with pytest.raises(PermanentError, match="lnnode token --role tor") as refusal:
            parse_token(wrong)
        assert text[10:30] not in str(refusal.value)


def test_a_frontend_that_tor_cannot_use_is_skipped_with_the_reason():
    frontends = (
        RosterFrontend("both", "10.0.0.11:9735", "10.0.0.11:9738", "10.0.0.11:9740"),
        RosterFrontend("plain", "10.0.0.12:9735"),
        RosterFrontend("named", "edge.example:9735", "edge.example:9738"),
    )
    roster = LntorRoster("tor", NODE_ID.hex(), "", (), frontends)
    targets, skipped = targets_of(roster, OnionServiceConfig(export_circuit_id=True))
    assert [(each.address, each.health) for each in targets] == [
        ("10.0.0.11:9738", "http://10.0.0.11:9740/readyz")
    ]
    assert set(skipped) == {"plain", "named"}
    assert [each.address for each in targets_of(roster, OnionServiceConfig())[0]] == [
        "10.0.0.11:9735",
        "10.0.0.12:9735",
    ]


def test_targets_beside_a_cluster_are_refused(tmp_path):
    (tmp_path / "tor.yaml").write_text(
        "cluster: {directory: /var/lib/lntor}\ntargets: [{address: '10.0.0.1:1'}]"
    )
    with pytest.raises(PermanentError, match="targets: comes from the cluster"):
        load(tmp_path / "tor.yaml")


def test_a_backup_is_restored_but_never_over_another_key(tmp_path):
    for name in ("ours", "other"):
        (tmp_path / name).mkdir()
        keyfile.write_key(tmp_path / name / keyfile.SECRET_FILE, keyfile.new_key())
    copy = key_backup.back_up(tmp_path / "ours", tmp_path / "backups", "x.onion")
    key_backup.restore(copy, tmp_path / "new")
    assert len({(tmp_path / name / keyfile.SECRET_FILE).read_bytes() for name in ("ours", "new")}) == 1
    with pytest.raises(PermanentError, match="another address"):
        key_backup.restore(copy, tmp_path / "other")


def test_proof_of_work_needs_a_newer_tor_in_ephemeral_mode():
    ephemeral = OnionServiceConfig(mode="ephemeral", key_file="key", pow_defenses_enabled=True)
    check_version("0.4.8.16", OnionServiceConfig(pow_defenses_enabled=True))
    check_version("0.4.9.2-alpha", ephemeral)
    for version in ("0.4.8.16", "0.4.9.1-alpha (git-5)"):
        with pytest.raises(PermanentError, match=r"0\.4\.9\.2"):
            check_version(version, ephemeral)


def test_the_leader_is_told_the_state_of_tor_and_not_of_lntor():
    target = "127.0.0.1:9735"
    state = service_state.new_state(
        service_state.ServiceRules(9735, 1, 1, 0.0), (TargetConfig(address=target),)
    )
    for event, trouble in (
        (service_state.ControlConnected("0.4.8"), ""),
        (service_state.TargetProbed(target, False, "refused"), "it reaches no frontend"),
        (service_state.TargetProbed(target, True, ""), ""),
        (service_state.ControlLost("closed"), "Tor does not answer on its control port"),
    ):
        state, _ = service_state.step(state, event, 0.0)
        assert status.trouble(state) == trouble
