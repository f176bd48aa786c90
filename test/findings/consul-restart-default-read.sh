#!/usr/bin/env bash
# Clients read a key while the only Consul server restarts. Nothing writes at that time, and there is no partition.
#   guess  a read in the default mode waits or fails, and then has the last acknowledged value. Stale values need two leaders
#   seen   the new leader answers while it replays its log: reads return 200 with values from anywhere in the key's history, such as 44 and 224 of 399. With ?consistent, all have the last value
# The catalog behaves alike, so a watcher that trusts default reads removes running services.
# Version: Consul 1.8.7 of Debian bullseye. Needs Debian (apt-get, dpkg) and curl. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d); pid=; trap '[ -z "$pid" ] || kill "$pid"; wait; rm -rf "$work"' EXIT
cd "$work"; mkdir -p lists/partial archives/partial parts root

uri=$(apt-get indextargets --no-release-info --format '$(COMPONENT) $(REPO_URI)' 'Created-By: Packages' | awk '$1 == "main" && !n++ { print $2 }')
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri bullseye main" >sources; : >status
apt=(apt-get -o Dir::Etc::sourcelist="$work/sources" -o Dir::Etc::sourceparts="$work/parts" -o Dir::State="$work" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Debug::NoLocking=1 -o APT::Sandbox::User="$(id -un)" -qq)
"${apt[@]}" update
"${apt[@]}" download consul >/dev/null
version=$(dpkg-deb -f consul_*.deb Version)
[[ $version == 1.8.7* ]] || { echo "another version: $version"; exit 1; }
dpkg -x consul_*.deb root
consul=$work/root/usr/bin/consul

port=$((20000 + RANDOM % 5000)); export CONSUL_HTTP_ADDR=127.0.0.1:$port
start() {
  "$consul" agent -server -bootstrap -node one -data-dir data -bind 127.0.0.1 -http-port $port -server-port $((port + 1)) -serf-lan-port $((port + 2)) \
    -hcl 'ports { serf_wan = -1, dns = -1 } disable_update_check = true performance { raft_multiplier = 1 }' >log 2>&1 & pid=$!
  for _ in $(seq 600); do curl -s "http://$CONSUL_HTTP_ADDR/v1/status/leader" >/dev/null && break; sleep 0.05; done
}
url=http://$CONSUL_HTTP_ADDR/v1/kv/counter
start
# The key's flags count the writes.
curl -sf --retry 5 -X PUT "$url?flags=[1-2000]" >/dev/null

values() { curl -s --no-progress-meter -Z --parallel-immediate "$url?$1n=[1-50]" | { grep -o '"Flags":[0-9]*' || true; } | cut -d: -f2 | sort -nu | xargs; }
for _ in 1 2 3 4 5; do
  kill "$pid"; wait "$pid" || true
  start
  values 'consistent&' >consistent & reader=$!
  default=$(values ''); wait $reader
  echo "Consul $version after 2000 writes: default reads: $default; consistent reads: $(cat consistent)"
  [[ $(cat consistent) == 2000 ]] || break
  [[ ${default:-2000} == 2000 ]] || exit 0
done
echo "the behaviour has changed"; exit 1
