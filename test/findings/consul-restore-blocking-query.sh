#!/usr/bin/env bash
# A client watches a key with a blocking query while an operator runs `consul snapshot restore`, which sets the key back to an earlier value.
#   guess  the query returns the restored value with its lower index, so the documented rule "reset the index if it goes backwards" notices the restore
#   seen   the query returns early, but with the value and the index from before the restore. The next query with that index shows the restored value only when its wait ends
# So a watcher that follows the documented loop keeps the replaced value for one more whole wait, five minutes by default.
# Versions: Consul 1.8.7 of Debian bullseye; a build of 1.14.11 returned the earlier value too. Needs Debian (apt-get, dpkg) and curl. Fails if the behaviour changes.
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
"$consul" agent -server -bootstrap -node one -data-dir data -bind 127.0.0.1 -http-port $port -server-port $((port + 1)) -serf-lan-port $((port + 2)) \
  -hcl 'ports { serf_wan = -1, dns = -1 } disable_update_check = true' >log 2>&1 & pid=$!
for _ in $(seq 150); do "$consul" kv put colour blue >/dev/null 2>&1 && break; sleep 0.2; done
"$consul" snapshot save backup >/dev/null
"$consul" kv put colour green >/dev/null

# Prints the value, the index and the whole seconds that the query took.
query() { curl -sf -w ' %header{x-consul-index} %{time_total}\n' "http://$CONSUL_HTTP_ADDR/v1/kv/colour?raw&$1" | sed 's/\.[0-9]*$//'; }
read -r _ index _ < <(query "")
query "index=$index&wait=60s" >during & watcher=$!
sleep 1
"$consul" snapshot restore backup >/dev/null
wait $watcher
read -r first first_index first_seconds <during
read -r second second_index second_seconds < <(query "index=$index&wait=5s")
echo "Consul $version, index $index before the restore"
echo "the query during the restore: $first, index $first_index, after $first_seconds of 60 s"
echo "the next query: $second, index $second_index, after $second_seconds of 5 s"
[[ $first == green && $first_index == "$index" && $first_seconds -lt 50 ]] || { echo "the behaviour has changed"; exit 1; }
[[ $second == blue && $second_index -lt $index && $second_seconds -ge 5 ]] || { echo "the behaviour has changed"; exit 1; }
