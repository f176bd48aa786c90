"""Runs a Mesos master and agent from the library in argv[1] (test/peers/mesos). Their flags are MESOS_* variables.

A scheduler driver whose master is `local` starts both in its own process (src/local/local.cpp).
"""
import ctypes
import os
import signal
import sys

libc = ctypes.CDLL(None)
libc.dlopen.restype = ctypes.c_void_p
libc.strdup.restype = ctypes.c_void_p
libc.dlerror.restype = ctypes.c_char_p
# ctypes would resolve all symbols at once, including those of Python 2 and libcurl.
handle = libc.dlopen(sys.argv[1].encode(), os.RTLD_LAZY)
if not handle:
    sys.exit(libc.dlerror().decode())
mesos = ctypes.CDLL(sys.argv[1], handle=handle)
# Tasks must not inherit Mesos' libraries.
del os.environ["LD_LIBRARY_PATH"]


def string(text):
    """A std::string of libstdc++: pointer, length and capacity."""
    return (ctypes.c_uint64 * 4)(libc.strdup(text), len(text), len(text), 0)


def some(text):
    """An Option<std::string> of stout: the state SOME, then the value."""
    return (ctypes.c_uint64 * 5)(0, *string(text))


STRING = "NSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE"
# The delegate makes the master serve /api/v1.
mesos[f"_ZN7process10initializeERK6OptionI{STRING}ES9_S9_"](
    some(b"master"), some(b"mesos-master-readwrite"), some(b"mesos-master-readonly")
)
framework, driver = ctypes.create_string_buffer(4096), ctypes.create_string_buffer(4096)
mesos["_ZN5mesos13FrameworkInfoC1Ev"](framework)
mesos[f"_ZN5mesos20MesosSchedulerDriverC1EPNS_9SchedulerERKNS_13FrameworkInfoERK{STRING}"](
    driver, None, framework, string(b"local")
)
while True:
    signal.pause()
