"""Bugs that a test plants in the node, for the simulator to find."""

from contextlib import contextmanager


@contextmanager
def planted(owner, name, wrong):
    right = vars(owner)[name]
    setattr(owner, name, wrong)
    try:
        yield
    finally:
        setattr(owner, name, right)
