"""The wire format: the codec, the messages of BOLTs 1, 2, 4, 7 and 12, and feature bits."""
