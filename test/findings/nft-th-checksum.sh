#!/usr/bin/env bash
# nft can write a new port into a packet: `tcp dport set 8080`, or `th dport set 8080` for every transport protocol. `th` is what one rule for TCP and UDP needs.
#   guess  both do the same, and the checksum follows
#   seen   nft tells the kernel to update the checksum for `tcp` and `udp`, and to leave it alone for `th`
# Such a rule is accepted, and works on loopback and between virtual machines, where checksums are filled in later or not looked at. Packets that came with a
# checksum of their own are dropped by their receiver, without any counter of the firewall.
# Version: nftables 1.0.6 of Debian bookworm. Needs Debian (apt-get, dpkg) and unprivileged user namespaces, or root. Fails if the behaviour changes.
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

for rule in "tcp dport set 8080" "udp dport set 8080" "meta l4proto tcp th dport set 8080" "meta l4proto udp th dport set 8080"; do
  printf 'table inet t {\n chain c {\n  type filter hook input priority 0\n  %s\n }\n}\n' "$rule" >rules
  # Checks the rule that nft sends to the kernel, because a namespace without root may not apply it.
  written=$({ unshare -rn "$nft" --debug=netlink -f rules 2>&1 || true; } | grep -o 'csum_type [0-9]* csum_off [0-9]*')
  echo "$rule: $written"
done | tee seen
diff seen - <<'SEEN'
tcp dport set 8080: csum_type 1 csum_off 16
udp dport set 8080: csum_type 1 csum_off 6
meta l4proto tcp th dport set 8080: csum_type 0 csum_off 0
meta l4proto udp th dport set 8080: csum_type 0 csum_off 0
SEEN
echo "as described, with $version"
