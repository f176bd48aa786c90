#!/usr/bin/env bash
# A rule redirects a host's outgoing connections to a proxy on the same host (`redirect to :15001`). The proxy looks at the peer's port, to find the calling
# process, or to match its log with the client's.
#   guess  the rule changes where a connection goes, and the peer's port is the client's own
#   seen   of 700 ordinary connections to as many servers, about 20 reach the proxy from a port that no client has
# Linux gives connections to different servers the same source port, as only the whole pair of addresses must be unique. Behind the redirect they all have the same
# destination. The kernel then changes the source port of the later one, without any rule that says so. Tests with a few connections never show it.
# Version: nftables 1.0.6 of Debian bookworm. Needs Debian (apt-get, dpkg), iproute2, python3, a kernel with nat, 1500 open files, and unprivileged user namespaces, or root.
# Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"; mkdir -p lists/partial archives/partial parts root

uri=$(apt-get indextargets --no-release-info --format '$(COMPONENT) $(REPO_URI)' 'Created-By: Packages' | awk '$1 == "main" && !n++ { print $2 }')
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri bookworm main" >sources; : >status
apt=(apt-get -o Dir::Etc::sourcelist="$work/sources" -o Dir::Etc::sourceparts="$work/parts" -o Dir::State="$work" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Debug::NoLocking=1 -o APT::Sandbox::User="$(id -un)" -qq)
"${apt[@]}" update
"${apt[@]}" download nftables libnftables1 libnftnl11 libmnl0 libjansson4 libxtables12 libgmp10 libedit2 >/dev/null
for package in *.deb; do dpkg -x "$package" root; done
LD_LIBRARY_PATH=$(find "$work/root" -name '*.so.*' -printf '%h\n' | sort -u | paste -sd:); export LD_LIBRARY_PATH
export nft=$work/root/usr/sbin/nft
version=$($nft --version)
[[ $version == *" v1.0.6 "* ]] || { echo "another version: $version"; exit 1; }

cat >inside.py <<'PY'
import resource
import socket

most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
proxy = socket.create_server(("127.0.0.1", 15001))
held, changed = [], 0
for server in range(700):
    client = socket.create_connection((f"127.1.{server // 250}.{server % 250 + 1}", 80), 10)
    accepted, peer = proxy.accept()
    held += [client, accepted]
    changed += peer[1] != client.getsockname()[1]
print(changed)
PY
cat >inside.sh <<'INSIDE'
set -eu
ip link set lo up
$nft 'table ip mesh { chain out { type nat hook output priority -100; tcp dport 80 redirect to :15001; }; }'
python3 inside.py
INSIDE
changed=$(unshare -rn sh inside.sh)
echo "$changed of 700 connections come from another port than the client's"
[ "$changed" -gt 0 ]
echo "as described, with $version on Linux $(uname -r)"
