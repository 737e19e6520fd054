import pytest

from node.backend.lsp import jit, lsp, order_channels, orders


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    """Virtual minutes cost real seconds."""
    monkeypatch.setattr(jit, "PARTS_S", 10.0)
    monkeypatch.setattr(orders, "KEPT_S", 5.0)
    monkeypatch.setattr(lsp, "PRUNE_S", 1.0)
    monkeypatch.setattr(order_channels, "SIGN_S", 5.0)
