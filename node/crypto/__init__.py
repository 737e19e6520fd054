"""Functions over C libraries: keys, BOLT 3 derivation, shachain, Sphinx onions."""

import ctypes
import sys

import wallycore  # noqa: F401 - its binding registers what is kept below

# The SWIG binding's destructor reads freed memory at interpreter exit, which causes a segmentation fault (in
# pytest, for one). An extra reference keeps it from running.
_BINDING = sys.modules["swig_runtime_data4"].type_pointer_capsule
ctypes.pythonapi.Py_IncRef(ctypes.py_object(_BINDING))
