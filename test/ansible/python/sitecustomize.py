# Python loads this from PYTHONPATH, on Ansible's control node and on its hosts. It only saves CPU.
# Each task ships Ansible's libraries as a zip of sources, and compiling them is most of its cost.
import gc
import marshal
import os
import sys
import zipimport
from _imp import source_hash

CACHE = os.path.join(os.path.dirname(__file__), sys.implementation.cache_tag)
compile_source = zipimport._compile_source


def compile_once(pathname, source, *rest):
    path = os.path.join(CACHE, source_hash(0, source).hex())
    if os.path.exists(path):
        with open(path, "rb") as file:
            return marshal.loads(file.read())
    code = compile_source(pathname, source, *rest)
    os.makedirs(CACHE, exist_ok=True)
    draft = f"{path}.{os.getpid()}"
    with open(draft, "wb") as file:
        marshal.dump(code, file)
    os.rename(draft, path)
    return code


zipimport._compile_source = compile_once
# A collection in a forked worker copies all its parent's pages.
gc.set_threshold(1_000_000)
