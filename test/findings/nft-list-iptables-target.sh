#!/usr/bin/env bash
# `nft list` on a host without iptables' extension libraries, for a rule that has an iptables target. A program in a container or with its own
# netlink code can add such a rule.
#   guess  nft prints a placeholder for the target, or fails, so every listed rule shows what it does
#   seen   nft omits the target, complains only on stderr, and exits with 0. The listing loads again, as a rule without any target.
# A program that parses the listing sees another rule than the kernel has.
# Versions: nftables 1.0.6 and iptables 1.8.9 of Debian bookworm. Needs Debian (apt-get, dpkg), root, and the kernel's NFQUEUE target.
# Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"; mkdir -p lists/partial archives/partial parts root

uri=$(apt-get indextargets --no-release-info --format '$(COMPONENT) $(REPO_URI)' 'Created-By: Packages' | awk '$1 == "main" && !n++ { print $2 }')
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri bookworm main" >sources; : >status
apt=(apt-get -o Dir::Etc::sourcelist="$work/sources" -o Dir::Etc::sourceparts="$work/parts" -o Dir::State="$work" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Debug::NoLocking=1 -o APT::Sandbox::User="$(id -un)" -qq)
"${apt[@]}" update
"${apt[@]}" download nftables libnftables1 libnftnl11 libmnl0 libjansson4 libxtables12 libgmp10 libedit2 iptables libip4tc2 libip6tc2 >/dev/null
for package in *.deb; do dpkg -x "$package" root; done
LD_LIBRARY_PATH=$(find "$work/root" -name '*.so.*' -printf '%h\n' | sort -u | paste -sd:); export LD_LIBRARY_PATH
nft=$work/root/usr/sbin/nft
version=$($nft --version)
[[ $version == *" v1.0.6 "* ]] || { echo "another version: $version"; exit 1; }

export nft iptables=$work/root/usr/sbin/xtables-nft-multi
extensions=$(dirname "$(find "$work/root" -name libxt_NFQUEUE.so)"); export extensions
unshare -n bash -euc '
  rule() { grep -o "counter.*" | sed "s/ *$//"; }
  XTABLES_LIBDIR=$extensions $iptables iptables -A INPUT -j NFQUEUE --queue-num 3 --queue-bypass
  echo "with the libraries: $(XTABLES_LIBDIR=$extensions $nft -s list ruleset 2>/dev/null | rule)"
  XTABLES_LIBDIR=$PWD/parts $nft -s list ruleset >saved 2>/dev/null
  echo "without them: $(rule <saved)"
  $nft flush ruleset; $nft -f saved
  echo "loaded again: $(XTABLES_LIBDIR=$extensions $nft -s list ruleset | rule)"
' | tee seen
diff seen - <<'SEEN'
with the libraries: counter queue num 3 bypass
without them: counter
loaded again: counter
SEEN
echo "as described, with $version"
