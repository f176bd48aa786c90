#!/usr/bin/env bash
# An internal site also exists on the internet. Inside the network dnsmasq gives its name an internal IPv4 address: by a line of a hosts file, `host-record` or
# `address=/shop.example/10.0.0.5`. The network has no internal IPv6.
#   guess  dnsmasq now owns the name, so an AAAA query gets an empty answer
#   seen   dnsmasq forwards that query, and answers with the public IPv6 address, whichever of the three gave the IPv4 address
# Most programs ask for both and prefer IPv6. So clients with IPv6 at home or in the office reach the public site, and a test by `ping -4` or `dig` looks fine.
# `local=/shop.example/` in addition prevents this.
# Version: dnsmasq 2.90 of Debian bookworm. Needs Debian (apt-get, dpkg) and python3. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d); pids=(); trap 'kill "${pids[@]}" 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"; mkdir -p lists/partial archives/partial parts root

uri=$(apt-get indextargets --no-release-info --format '$(COMPONENT) $(REPO_URI)' 'Created-By: Packages' | awk '$1 == "main" && !n++ { print $2 }')
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri bookworm main" >sources; : >status
apt=(apt-get -o Dir::Etc::sourcelist="$work/sources" -o Dir::Etc::sourceparts="$work/parts" -o Dir::State="$work" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Debug::NoLocking=1 -o APT::Sandbox::User="$(id -un)" -qq)
"${apt[@]}" update
"${apt[@]}" download dnsmasq-base libbsd0 libdbus-1-3 libedit2 libgmp10 libhogweed6 libidn2-0 libjansson4 libmd0 libmnl0 libnetfilter-conntrack3 libnettle8 \
  libnfnetlink0 libnftables1 libnftnl11 libunistring2 libxtables12 >/dev/null
for package in *.deb; do dpkg -x "$package" root; done
LD_LIBRARY_PATH=$(find "$work/root" -name '*.so.*' -printf '%h\n' | sort -u | paste -sd:)
dnsmasq() { LD_LIBRARY_PATH=$LD_LIBRARY_PATH exec "$work/root/usr/sbin/dnsmasq" "$@"; }
version=$(dnsmasq --version); version=${version%%  *}
[[ $version == "Dnsmasq version 2.90" ]] || { echo "another version: $version"; exit 1; }

cat >internet.py <<'PY'
import socket
# Knows one public address of each kind for every name.
PUBLIC = {1: socket.inet_aton("192.0.2.1"), 28: socket.inet_pton(socket.AF_INET6, "2001:db8::1")}
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
while True:
    query, client = server.recvfrom(512)
    end = query.index(0, 12) + 5
    address = PUBLIC[query[end - 3]]
    record = b"\xc0\x0c" + query[end - 4 : end] + (60).to_bytes(4, "big") + len(address).to_bytes(2, "big") + address
    server.sendto(query[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + query[12:end] + record, client)
PY
cat >ask.py <<'PY'
import socket
import sys
for name in ("hosts-file.example", "host-record.example", "address.example"):
    heard = []
    for kind, family in ((1, socket.AF_INET), (28, socket.AF_INET6)):
        labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(5)
            client.connect(("127.0.0.1", int(sys.argv[1])))
            client.send(b"\0\1\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0" + bytes([kind]) + b"\0\1")
            answer = client.recv(512)
        size = 4 if kind == 1 else 16
        heard.append(socket.inet_ntop(family, answer[-size:]) if answer[7] else "none")
    print(f"{name}: IPv4 {heard[0]}, IPv6 {heard[1]}")
PY
python3 internet.py >internet & pids+=($!)
port=$(python3 -c 'import socket; s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
until [ -s internet ]; do sleep 0.1; done
echo "10.0.0.5 hosts-file.example" >hosts; : >log; chmod 755 .
dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --user="$(id -un)" --listen-address=127.0.0.1 --bind-interfaces --port="$port" --no-resolv --log-facility=- \
  --server="127.0.0.1#$(cat internet)" --no-hosts --addn-hosts="$work/hosts" --host-record=host-record.example,10.0.0.5 --address=/address.example/10.0.0.5 2>log & pids+=($!)
until grep -q "read .*hosts" log; do kill -0 "${pids[1]}" || { cat log; exit 1; }; sleep 0.1; done
python3 ask.py "$port" | tee seen
diff seen - <<'SEEN'
hosts-file.example: IPv4 10.0.0.5, IPv6 2001:db8::1
host-record.example: IPv4 10.0.0.5, IPv6 2001:db8::1
address.example: IPv4 10.0.0.5, IPv6 2001:db8::1
SEEN
echo "as described, with $version"
