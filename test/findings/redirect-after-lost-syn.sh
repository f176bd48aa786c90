#!/usr/bin/env bash
# A host gets a rule that redirects a port (`redirect to :8081`) while a client's first packet to that port was just lost: a busy server, a firewall that was reloaded. The client
# repeats the packet a second later. There is no connection yet, and the rule is in place by then.
#   guess  the repetition is redirected, as every new connection is
#   seen   that depends on whether any rule of the host looks at conntrack's state. With one, the repetition goes to the old port, and so do all that follow it
# The lost packet made an entry in conntrack. The kernel translates only packets whose entry is new, and every repetition keeps the old one alive for two minutes more. Without a
# stateful rule there is no conntrack before the redirect itself. So what works on a bare test machine fails on hosts with a firewall, now and then.
# Version: nftables 1.0.6 of Debian bookworm. Needs Debian (apt-get, dpkg, perl-base), a kernel with nat, and unprivileged user namespaces, or root. Fails if the behaviour changes.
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

cat >listen.pl <<'PERL'
use IO::Socket::INET; $| = 1;
my $server = IO::Socket::INET->new(LocalAddr => "127.0.0.1", LocalPort => $ARGV[0], Listen => 5, ReuseAddr => 1) or die $!;
while (my $client = $server->accept) { print $client "port $ARGV[0]\n"; close $client }
PERL
cat >ask.pl <<'PERL'
use IO::Socket::INET;
my $socket = IO::Socket::INET->new(PeerAddr => "127.0.0.1", PeerPort => 8080, Timeout => 10) or do { print "nobody\n"; exit };
print scalar <$socket>;
PERL
cat >inside.sh <<'INSIDE'
set -eu
ip link set lo up
perl listen.pl 8080 & old=$!
perl listen.pl 8081 & new=$!
trap 'kill $old $new' EXIT
if [ "$1" = stateful ]; then
  $nft 'add table inet filter; add chain inet filter in_all { type filter hook input priority 0; }; add rule inet filter in_all ct state established accept'
fi
# The client's first packet gets lost on its way into the server.
$nft -f - <<'RULES'
table inet lossy { chain first { type filter hook input priority 0; tcp dport 8080 counter drop; }; }
RULES
perl ask.pl >early & early=$!
until $nft list table inet lossy | grep -q 'packets 1 '; do sleep 0.05; done
$nft -f - <<'RULES'
table ip mesh { chain out { type nat hook output priority -100; tcp dport 8080 redirect to :8081; }; }
delete table inet lossy
RULES
perl ask.pl >late
wait $early
echo "$1 firewall: began before the rule: $(cat early), after it: $(cat late)"
INSIDE
for firewall in no stateful; do unshare -rn sh inside.sh $firewall; done | tee seen
diff seen - <<'SEEN'
no firewall: began before the rule: port 8081, after it: port 8081
stateful firewall: began before the rule: port 8080, after it: port 8081
SEEN
echo "as described, with $version on Linux $(uname -r)"
