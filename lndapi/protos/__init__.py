"""LND 0.21's calls and messages. After a change to a .proto file, run tests/lndapi/generate_stubs.py."""
