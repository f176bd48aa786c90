#!/usr/bin/env bash
# Two load balancers in a row pass the client's address on in the PROXY protocol: nginx takes it from the first (`listen ... proxy_protocol`, `set_real_ip_from`)
# and sends it to the next (`proxy_protocol on`). The machines themselves talk IPv4. Some clients have IPv6.
#   guess  the next hop learns the address of every client
#   seen   nginx writes the client's IPv6 address and its own IPv4 address into one header. The protocol forbids that, and HAProxy drops the connection
# So clients with IPv4 are served, and those with IPv6 get an empty answer. nginx only logs that the next hop reset a connection.
# Versions: nginx 1.22.1 and HAProxy 2.6.12 of Debian bookworm. Needs Debian (apt-get, dpkg) and python3. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d); pids=(); trap 'kill "${pids[@]}" 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"; mkdir -p lists/partial archives/partial parts root

uri=$(apt-get indextargets --no-release-info --format '$(COMPONENT) $(REPO_URI)' 'Created-By: Packages' | awk '$1 == "main" && !n++ { print $2 }')
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri bookworm main" >sources; : >status
apt=(apt-get -o Dir::Etc::sourcelist="$work/sources" -o Dir::Etc::sourceparts="$work/parts" -o Dir::State="$work" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Debug::NoLocking=1 -o APT::Sandbox::User="$(id -un)" -qq)
"${apt[@]}" update
"${apt[@]}" download haproxy nginx libnginx-mod-stream libcrypt1 liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 libpcre2-8-0 libssl3 zlib1g >/dev/null
for package in *.deb; do dpkg -x "$package" root; done
LD_LIBRARY_PATH=$(find "$work/root" -name '*.so.*' -printf '%h\n' | sort -u | paste -sd:)
run() { LD_LIBRARY_PATH=$LD_LIBRARY_PATH exec "$work/root/usr/sbin/$1" "${@:2}"; }
haproxy=$(run haproxy -v); version="$(run nginx -v 2>&1), ${haproxy%%$'\n'*}"
[[ $version == *"nginx/1.22.1, "*" 2.6.12"* ]] || { echo "another version: $version"; exit 1; }

cat >haproxy.cfg <<CFG
defaults
  mode http
  timeout client 5s
frontend next
  bind unix@$work/next accept-proxy
  http-request return status 200 content-type text/plain lf-string "served %ci"
CFG
run haproxy -db -f haproxy.cfg >log 2>&1 & pids+=($!)
cat >headers.py <<'PY'
import socket
listener = socket.socket(socket.AF_UNIX)
listener.bind("headers")
listener.listen()
while True:
    with listener.accept()[0] as client:
        head = list(iter(client.makefile("rb").readline, b"\r\n"))
        client.sendall(head[0])
PY
python3 headers.py & pids+=($!)
ports=$(python3 -c '
import socket
both = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*(one.getsockname()[1] for one in both))')
read -r first second <<<"$ports"
cat >nginx.conf <<CFG
load_module $work/root/usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
master_process off;
pid $work/pid;
events {}
stream {
  proxy_protocol on;
  set_real_ip_from 127.0.0.1;
  server { listen 127.0.0.1:$first proxy_protocol; proxy_pass unix:$work/next; }
  server { listen 127.0.0.1:$second proxy_protocol; proxy_pass unix:$work/headers; }
}
CFG
until [ -S next ] && [ -S headers ]; do sleep 0.1; done
run nginx -e "$work/errors" -c "$work/nginx.conf" & pids+=($!)
until (: <>"/dev/tcp/127.0.0.1/$second") 2>/dev/null; do sleep 0.1; done

ask() {
  exec 3<>"/dev/tcp/127.0.0.1/$1"
  printf 'PROXY %s 4000 80\r\nGET / HTTP/1.1\r\nhost: shop.example\r\nconnection: close\r\n\r\n' "$2" >&3
  { tr -d '\r' <&3 || true; } 2>/dev/null
  exec 3>&-
}
for client in "TCP4 192.0.2.1 192.0.2.9" "TCP6 2001:db8::1 2001:db8::9"; do
  echo "header: $(ask "$second" "$client" | cut -d ' ' -f 1-4)"
  echo "answer: $(ask "$first" "$client" | tail -n 1)"
done | tee seen
diff seen - <<'SEEN'
header: PROXY TCP4 192.0.2.1 127.0.0.1
answer: served 192.0.2.1
header: PROXY TCP6 2001:db8::1 127.0.0.1
answer: 
SEEN
echo "as described, with $version"
