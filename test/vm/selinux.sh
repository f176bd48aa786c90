#!/bin/bash
# Runs on the machine that selinux.test.ts boots, in the domain of an administrator's login.
# Prints one section for each step, and powers off.
export HOME=/root NO_COLOR=1
exec >/dev/ttyS1 2>&1

step() { echo "== $1"; "$1"; }
wait_for() { for _ in $(seq 30); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done; }
as() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }
get() { curl -sS -m 20 -w ' %{http_code}\n' "$1"; }
# The nginx of productpage forwards the request to the nginx of reviews.
call() { get http://127.0.0.1:8008/; }
is_in_mesh() { call | grep -q spiffe; }
main_pid() { systemctl show --property MainPID --value "$1"; }
domains() { ps -eo label,comm | awk '$2 ~ /^(meshctl|nft|nginx)$/ && $1 !~ /execmem/ { split($1, c, ":"); print $2, c[3] }' | sort -u; }
denials() { journalctl --sync; journalctl -o cat _TRANSPORT=audit | grep -E 'denied|SELINUX_ERR|op=security_'; }
check_selinux() { meshctl check | grep -A1 SELinux; }
in_agent_domain() { systemd-run --quiet --wait -p SELinuxContext=system_u:system_r:ironmesh_agent_t:s0 "$@"; echo "exit $?"; }

# start_nginx USER PORT DIRECTIVE
start_nginx() {
  echo "daemon off; master_process off; pid /var/lib/nginx/$1; error_log stderr; events {}
    http { access_log off; server { listen $2; location / { $3; } } }" >"/etc/nginx/$1.conf"
  systemd-run --quiet --uid "$1" nginx -e stderr -c "/etc/nginx/$1.conf"
}

before() {
  getenforce
  ip link add cable type veth peer name far
  ip address add 192.0.2.1/24 dev cable
  ip link set cable up
  ip link set far up
  echo 'nameserver 192.0.2.53' >/etc/resolv.conf
  for user in reviews productpage stranger; do echo "u $user -"; done | systemd-sysusers -
  chmod 777 /var/lib/nginx
  setsebool httpd_can_network_relay on
  start_nginx reviews 8080 'return 200 "hello $http_x_forwarded_client_cert"'
  start_nginx productpage 8008 'proxy_http_version 1.1; proxy_pass http://192.0.2.1:8080'
  as reviews perl -MIO::Socket -e '$s = IO::Socket::INET->new(LocalPort => 7000, Proto => "udp");
    $s->send($_) while $s->recv($_, 99)' &
  wait_for curl -f http://127.0.0.1:8008/
  call
}

bare() { /srv/meshctl server install; }

installed() {
  dpkg -i /srv/1.0/*.deb
  meshctl server install --advertise 192.0.2.1
  local state=/var/lib/ironmesh/server
  wait_for test -e $state/local-access.json
  meshctl auth login https://192.0.2.1:15010 --ca-sha256 "$(cat $state/ca-sha256)" <$state/operator-token
  meshctl apply -f /srv/resources.yaml
  meshctl host token create --host a --service-account=default/{reviews,productpage,stranger} 2>&1 |
    grep -o 'im1\.[A-Za-z0-9_-]*' | head -n 1 | meshctl join - --no-check
  wait_for is_in_mesh
  domains
}

traffic() {
  call
  as stranger curl -sS -m 20 -w ' %{http_code}\n' http://reviews:8080/
  as productpage bash -c 'exec 3<>/dev/udp/reviews/7000; echo datagram >&3; timeout 10 head -c 9 <&3'
  echo "JWT-SVID for $(printf '\0\0\0\0\3\n\1a' | as stranger curl -sS -m 60 --http2-prior-knowledge --data-binary @- \
    --unix-socket /run/ironmesh-workload/api.sock -H 'content-type: application/grpc' -H 'workload.spiffe.io: true' \
    http://agent/SpiffeWorkloadAPI/FetchJWTSVID | grep -ao 'spiffe://[a-z./]*')"
  wait_for grep -q 403 /var/log/ironmesh-agent/access.log
  cat /var/log/ironmesh-agent/access.log
  systemctl list-units --no-legend 'ironmesh-containers@*'
}

checked() { check_selinux; }

mislabeled() {
  chcon -t var_lib_t /var/lib/ironmesh/server/ca-sha256
  check_selinux | tee /run/finding
  sed -n 's/^ *next: //p' /run/finding | sh
  stat -c %C /var/lib/ironmesh/server/ca-sha256
}

upgraded() {
  dpkg -i /srv/1.1/*.deb
  readlink "/proc/$(main_pid ironmesh-agent)/exe"
  call
  domains
}

# Starts the units as a boot does, with the other back end. Then upgrades in place.
restarted() {
  systemctl stop ironmesh-agent ironmesh-redirect
  meshctl host redirect remove
  echo 'redirect nft' >>/etc/ironmesh/agent.conf
  systemctl start ironmesh-agent
  systemctl reload ironmesh-agent
  wait_for is_in_mesh
  call
  systemctl is-active ironmesh-agent ironmesh-redirect
}

removed() {
  dpkg -r ironmesh
  semodule -l | grep -c ironmesh
  stat -c %C /var/lib/ironmesh/server/store.sqlite
  call
}

# The server's user may read the server's files, so only SELinux can deny this.
confined() {
  in_agent_domain --uid ironmesh-server sh -c 'cat /var/lib/ironmesh/server/ca-sha256'
}

for name in before bare installed traffic checked mislabeled upgraded restarted confined removed denials; do step $name; done
echo "== end"
systemctl poweroff -ff
