#!/bin/sh
# Ironmesh: starts the build that this host has pinned, or else the installed one (docs/operations/upgrading.md).
# The agent's user writes the pin, so only the build's name is taken from it.
pinned=$(readlink /var/lib/ironmesh/agent/build-pinned 2>/dev/null)
case "${pinned##*/}" in
  [0-9]*) pinned=/usr/libexec/ironmesh/builds/${pinned##*/}/meshctl ;;
  *) pinned= ;;
esac
for executable in "$pinned" /usr/libexec/ironmesh/installed/meshctl; do
  [ ! -x "$executable" ] || exec "$executable" "$@"
done
exec /usr/bin/meshctl "$@"
