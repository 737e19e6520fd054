"""HTLCs between channels: forwards, their circuits, and the interceptor."""
