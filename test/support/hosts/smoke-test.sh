#!/bin/bash
# Runs a config server and two agents, and uses each feature that has system calls of its own. smoke-test.ts checks the output.
# It needs a machine, or network, mount and PID namespaces of its own, with an empty /run and meshctl on the PATH.
export HOME=/run NO_COLOR=1
cd /run || exit
step() { echo "== $1"; "${@:2}" 2>&1; printf '\n== \n'; }
finish() { step log tail -n 40 ./*.log; exit; }
wait_for() {
  for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 1; done
  step "timed out: $*" "$@"
  finish
}
# on HOST UID COMMAND...
on() { nsenter --net="/run/netns/$1" setpriv --reuid "$2" --regid "$2" --clear-groups "${@:3}"; }
admin() { curl -sS --unix-socket "/run/$1/admin.sock" "http://admin/$2"; }
pid_of() { admin "$1" status | grep -o '"pid": *[0-9]*' | head -n 1 | tr -dc 0-9; }
has_exited() { [ ! -e "/proc/$1/exe" ]; }

# The server and the client are on a, and the app is on b.
ip netns add a
ip netns add b
ip -n a link add cable type veth peer name cable netns b
for host in a:1 b:2; do
  printf '%s\n' 'link set lo up' "address add 192.0.2.${host#*:}/24 dev cable" 'link set cable up' 'route add default dev cable' | ip -n "${host%:*}" -batch -
done
echo nameserver 192.0.2.2 >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

head -c 3000000 /dev/urandom >body
cat >app.sh <<'APP'
sed -n '/^\r$/q'
printf 'HTTP/1.1 200 OK\r\ncontent-length: 3000000\r\nconnection: close\r\n\r\n'
cat /run/body
APP
on b 1001 socat -t 60 TCP-LISTEN:9080,fork EXEC:'bash /run/app.sh' 2>/dev/null &
on b 1001 socat TCP-LISTEN:9081,fork PIPE &
on b 1001 socat UDP-RECVFROM:9082,fork PIPE &
download() { on a 1002 curl -sS -m 100 "http://$1:9080/" | cmp - body && echo complete; }
plaintext() { on a 990 curl -s -m 20 -o /dev/null -w '%{http_code}' http://192.0.2.2:9080/; }
datagram() { on a 1002 bash -c 'exec 3<>/dev/udp/app/9082; echo ping >&3; timeout 5 head -n 1 <&3'; }
wait_for download 192.0.2.2
step "plaintext before" plaintext

on a 0 meshctl server --state-dir /run/server --advertise 192.0.2.1 >server.log 2>&1 &
wait_for grep -q '^config server ' server.log
on a 0 meshctl auth login https://192.0.2.1:15010 --ca-sha256 "$(cat server/ca-sha256)" <server/operator-token
on a 0 meshctl apply -f - <<'YAML'
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client }
spec: { hosts: [a], serviceAccount: a, process: { uid: 1002 }, workloadApi: X509_AND_JWT }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: app }
spec:
  hosts: [b]
  serviceAccount: b
  process: { uid: 1001 }
  services: [{ name: app, ports: [{ port: 9080, name: http }, { port: 9081, name: tcp }, { port: 9082, protocol: UDP }] }]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: STRICT } }
YAML
caps=+net_admin,+net_raw,+net_bind_service,+ipc_lock
for host in b a; do
  install -d -o 990 -g 990 $host $host-api
  token=$(on a 0 meshctl host token create --host $host --service-account default/$host 2>&1 | grep -om 1 'im1\.[A-Za-z0-9_-]*')
  # A token in the arguments makes meshctl restart itself with a memfd.
  step "join $host" on $host 990 meshctl join "$token" --no-service --no-check --state-dir /run/$host
  [ -e $host/host.json ] || finish
  on $host 990 --inh-caps $caps --ambient-caps $caps meshctl agent --workers 1 --state-dir /run/$host \
    --admin-socket /run/$host/admin.sock --admin-group daemon --workload-api-socket /run/$host-api/api.sock >$host.log 2>&1 &
  wait_for grep -q 'running a new version' $host.log
done

wait_for download app
wait_for datagram
step plaintext plaintext
step metrics grep ^istio_requests_total <(admin b metrics)
step "admin group" on a 1 curl -sS -o /dev/null -w '%{http_code}' --unix-socket /run/a/admin.sock http://admin/status
validate() {
  printf '\0\0\0\0\0' | on a 1002 curl -sSi -m 60 --http2-prior-knowledge --unix-socket /run/a-api/api.sock --data-binary @- \
    -H 'content-type: application/grpc' -H 'workload.spiffe.io: true' http://localhost/SpiffeWorkloadAPI/ValidateJWTSVID
}
step "workload API" validate

coproc on a 1002 socat - TCP:app:9081
echo_line() { echo "$1" >&"${COPROC[1]}" && read -r -t 60 line <&"${COPROC[0]}" && echo "$line"; }
step connection echo_line before
old=$(pid_of b)
step upgrade on b 990 meshctl upgrade --admin /run/b/admin.sock
wait_for has_exited "$old"
step "moved connection" echo_line after
step download download app
wait_for datagram
step datagram datagram
step libc grep -om 1 '/.*/libc\.so.*' "/proc/$(pid_of b)/maps"
step descriptors sh -c "readlink /proc/$(pid_of a)/fd/* | grep ^anon_inode | sort -u"
step errors grep -hiE 'level"?[=:]"?error|internal error' ./*.log
finish
