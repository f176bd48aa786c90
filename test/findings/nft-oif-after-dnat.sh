#!/usr/bin/env bash
# A DNAT rule in `output` sends a program's packets for a local address to another machine. The kernel routes them anew, and a filter chain in `output` follows.
#   guess  that chain sees the new address and the new device, because it runs after the new route was chosen
#   seen   it sees the new address and the old device, `lo`. Only `postrouting` sees the device by which the packet leaves
# So counters by device in `output` disagree with the wire, and a rule for `oif lo` also hits packets for other machines.
# Version: nftables 1.0.6 of Debian bookworm. Needs Debian (apt-get, dpkg), iproute2, and root or unprivileged user namespaces. Fails if the behaviour changes.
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
nft=$work/root/usr/sbin/nft
version=$($nft --version)
[[ $version == *" v1.0.6 "* ]] || { echo "another version: $version"; exit 1; }

cat >rules <<'NFT'
table ip t {
  chain nat { type nat hook output priority -100; udp dport 9000 dnat to 192.0.2.2; }
  chain output { type filter hook output priority 0; ip daddr 192.0.2.2 oifname lo counter; ip daddr 192.0.2.2 oifname eth0 counter; }
  chain postrouting { type filter hook postrouting priority 0; ip daddr 192.0.2.2 oifname lo counter; ip daddr 192.0.2.2 oifname eth0 counter; }
}
NFT
unshare -rn bash -ec "
  ip link add eth0 type veth peer name eth1; ip address add 192.0.2.1/24 dev eth0
  for device in lo eth0 eth1; do ip link set \$device up; done
  $nft -f rules; echo >/dev/udp/192.0.2.1/9000; $nft list table ip t" |
  awk '$1 == "chain" { chain = $2 } /counter/ { print chain, $5, $8 }' | tee seen
diff seen - <<'SEEN'
output "lo" 1
output "eth0" 0
postrouting "lo" 0
postrouting "eth0" 1
SEEN
echo "as described, with $version"
