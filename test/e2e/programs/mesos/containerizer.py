#!/usr/bin/python3 -S
"""Replaces the helper mesos-containerizer, which Mesos' library lacks. The agent creates the cgroups and namespaces itself."""
import json
import os
import subprocess
import sys

if sys.argv[1] != "launch":
    sys.exit()  # network-cni-setup, which only writes the container's /etc files
info = json.loads(os.environ["MESOS_CONTAINERIZER_LAUNCH_INFO"])
os.close(int(os.environ["MESOS_CONTAINERIZER_PIPE_WRITE"]))
# The agent writes one byte when the container is isolated.
if not os.read(int(os.environ["MESOS_CONTAINERIZER_PIPE_READ"]), 1):
    sys.exit(1)
environment = {entry["name"]: entry["value"] for entry in info["environment"]["variables"]}
subprocess.run(["ip", "link", "set", "lo", "up"], env=environment, check=True)
os.execve("/bin/sh", ["sh", "-c", "exec " + info["command"]["value"]], environment)
