"""The Lightning node: a pure core, and the frontend and backend shells above it."""

import sys

from node.moved import OldPaths

sys.meta_path.insert(0, OldPaths)
