#!/usr/bin/env bash
# A client sends a request to HAProxy over HTTP/1.1, and HAProxy forwards it to a backend over cleartext HTTP/2 (`server ... proto h2`).
#   guess  :scheme http, :authority shop.example
#   seen   :scheme https, no :authority at all, and a `host` field
# From a client that speaks HTTP/2 itself the same server gets :scheme http and :authority. So an HTTP/2 server, a gRPC router for instance, that chooses its
# site by :authority, or compares :scheme with its connection, behaves differently depending on the browser's HTTP version.
# Versions: HAProxy 2.6.12 of Debian bookworm, Python's h2 4.1.0. Needs Debian (apt-get, dpkg, python3-venv) and curl with HTTP/2. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d); pids=(); trap 'kill "${pids[@]}" 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"; mkdir -p lists/partial archives/partial parts root

uri=$(apt-get indextargets --no-release-info --format '$(COMPONENT) $(REPO_URI)' 'Created-By: Packages' | awk '$1 == "main" && !n++ { print $2 }')
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri bookworm main" >sources; : >status
apt=(apt-get -o Dir::Etc::sourcelist="$work/sources" -o Dir::Etc::sourceparts="$work/parts" -o Dir::State="$work" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Debug::NoLocking=1 -o APT::Sandbox::User="$(id -un)" -qq)
"${apt[@]}" update
"${apt[@]}" download haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 libpcre2-8-0 libssl3 >/dev/null
for package in *.deb; do dpkg -x "$package" root; done
LD_LIBRARY_PATH=$(find "$work/root" -name '*.so.*' -printf '%h\n' | sort -u | paste -sd:)
haproxy() { LD_LIBRARY_PATH=$LD_LIBRARY_PATH exec "$work/root/usr/sbin/haproxy" "$@"; }
version=$(haproxy -v); version=${version%%$'\n'*}
[[ $version == *" 2.6.12"* ]] || { echo "another version: $version"; exit 1; }
python3 -m venv python
python/bin/pip install -q --disable-pip-version-check h2==4.1.0 hpack==4.0.0 hyperframe==6.0.1

cat >server.py <<'PY'
import socket
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived

listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
while True:
    client, _ = listener.accept()
    http2 = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
    http2.initiate_connection()
    client.sendall(http2.data_to_send())
    while data := client.recv(65536):
        for event in http2.receive_data(data):
            if isinstance(event, RequestReceived):
                named = [f"{name} {value}" for name, value in event.headers if name in (":scheme", ":authority", "host")]
                print(", ".join(named), flush=True)
                http2.send_headers(event.stream_id, [(":status", "204")], end_stream=True)
        client.sendall(http2.data_to_send())
PY
python/bin/python server.py >heard & pids+=($!)
until [ -s heard ]; do sleep 0.1; done
cat >haproxy.cfg <<CFG
defaults
  mode http
  timeout connect 5s
  timeout client 5s
  timeout server 5s
frontend http1
  bind unix@$work/http1
  default_backend servers
frontend http2
  bind unix@$work/http2 proto h2
  default_backend servers
backend servers
  server one 127.0.0.1:$(head -n 1 heard) proto h2
CFG
haproxy -db -f haproxy.cfg >log 2>&1 & pids+=($!)
until [ -S http1 ] && [ -S http2 ]; do sleep 0.1; done
curl -s --unix-socket http1 http://shop.example/
curl -s --unix-socket http2 --http2-prior-knowledge http://shop.example/
{ sleep 0.2; tail -n +2 heard; } | tee seen
diff seen - <<'SEEN'
:scheme https, host shop.example
:scheme http, :authority shop.example
SEEN
echo "as described, with $version"
