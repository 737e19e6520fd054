"""The backend's end of the links to its frontends, and the peer sessions that they carry."""
