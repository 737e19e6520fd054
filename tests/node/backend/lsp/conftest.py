import pytest

from node.backend.lsp import jit, lsp, orders, supply


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    """Virtual minutes cost real seconds."""
    monkeypatch.setattr(jit, "PARTS_S", 10.0)
    monkeypatch.setattr(orders, "KEPT_S", 5.0)
    monkeypatch.setattr(lsp, "PRUNE_S", 1.0)
    monkeypatch.setattr(supply, "SIGN_S", 5.0)
