"""`lnnode config migrate` takes exactly the node's settings out of a file."""

import pytest

from node.inputs.yaml_files import parse_mapping
from node.operations.settings_file import without_node_keys


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("alias: a\n# next\nlink: x\n", "# next\nlink: x\n"),
        ("announce_addresses:\n- a:1\n- b:2\n\nlink: x", "\nlink: x"),
        ("channel_backup:\n  command: |\n    one\n    two\nlink: x\n", "link: x\n"),
        ("allowance:\n  per_day_sat: 5\n  password: p  # kept\n", "allowance:\n  password: p  # kept\n"),
        ("listen: x\nbackend:\n  alias: a\n  api: y\n", "listen: x\nbackend:\n  api: y\n"),
    ],
)
def test_comments_and_layout_stay(text, left):
    assert without_node_keys(text, "file") == left


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("allowance: {password: 0123, per_day_sat: 5}\n", {"allowance": {"password": "0123"}}),
        ("{alias: a, api_tls: yes, lease_s: 1e1}", {"api_tls": "yes", "lease_s": "1e1"}),
        ("listen: x\nbackend:\n  alias: a\n", {"listen": "x", "backend": {}}),
    ],
)
def test_a_line_with_keys_of_both_is_written_anew_and_means_the_same(text, left):
    rewritten = parse_mapping(without_node_keys(text, "file"), "file")
    assert rewritten == left
    before = parse_mapping(text, "file")
    assert [type(value) for value in rewritten.values()] == [type(before[key]) for key in rewritten]
