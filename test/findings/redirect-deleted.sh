#!/usr/bin/env bash
# A host redirects a port (`redirect to :8081`). The rule is deleted (`nft delete table`) while clients keep their connections open.
#   guess  these connections continue: the kernel decides once for each, and conntrack remembers it
#   seen   all of them are reset, unless some other table of the host has a nat chain, whatever that chain does
# Conntrack does remember. But ports are rewritten by hooks that exist only while the host has a nat chain. Without them the client's packets reach the old
# port, where the connection is unknown. So connections survive on a host with Docker, and are all reset on one without.
# Version: nftables 1.0.6 of Debian bookworm. Needs Debian (apt-get, dpkg), iproute2, python3, a kernel with nat, and unprivileged user namespaces, or root.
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
import os
import socket
import subprocess
import sys
import threading

def answer(client, port):
    with client:
        while client.recv(1):
            client.sendall(b"%d" % port)

def serve(port):
    listener = socket.create_server(("127.0.0.1", port))
    def accept():
        while True:
            threading.Thread(target=answer, args=(listener.accept()[0], port), daemon=True).start()
    threading.Thread(target=accept, daemon=True).start()

def nft(rules):
    subprocess.run([os.environ["nft"], rules], check=True)

def ask(connection):
    try:
        connection.sendall(b"?")
        return "answer from " + connection.recv(4).decode()
    except ConnectionResetError:
        return "reset"

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
serve(8080)
serve(8081)
if sys.argv[1] == "another nat chain":
    nft("table ip other { chain c { type nat hook output priority 0; tcp dport 9000 redirect to :9001; }; }")
nft("table ip mesh { chain out { type nat hook output priority -100; tcp dport 8080 redirect to :8081; }; }")
client = socket.create_connection(("127.0.0.1", 8080), 10)
before = ask(client)
nft("delete table ip mesh")
print(f"{sys.argv[1]}: {before}, rule deleted: {ask(client)}")
PY
for host in "no other rules" "another nat chain"; do unshare -rn python3 inside.py "$host"; done | tee seen
diff seen - <<'SEEN'
no other rules: answer from 8081, rule deleted: reset
another nat chain: answer from 8081, rule deleted: answer from 8081
SEEN
echo "as described, with $version on Linux $(uname -r)"
