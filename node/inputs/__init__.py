"""Start-up settings, input parsers and safe terminal and log output, shared by all programs."""
