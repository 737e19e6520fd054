"""The table of all served calls, for both servers. It imports every module of `lndapi.handlers`."""

import importlib
import pkgutil

from lndapi import handlers
from lndapi.calls import SERVED

for module in pkgutil.iter_modules(handlers.__path__, f"{handlers.__name__}."):
    importlib.import_module(module.name)

CALLS = tuple(call for _, call in sorted(SERVED.items()))
