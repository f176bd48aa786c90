// The probed programs, as Debian's packages set them up. To probe another program, add an entry
// here.
import { NAMES } from "./names.ts";
import type { Program } from "./probe.ts";
import { TRACED } from "./traced.ts";

const status = (path: string, port: number): string =>
  `curl -s -m 5 -o /dev/null -w '%{http_code}' http://$AT:${port}${path}`;
/**
 * Extracts client addresses from a log whose lines start with one. `what` filters out health
 * checks, which request another page.
 */
const callersIn = (log: string, what = ""): string => `grep -F '${what}' ${log} | cut -d ' ' -f 1`;

const unit = (user: string, command: string): string =>
  `printf '[Service]\\nUser=${user}\\nExecStart=${command}\\n' > /etc/systemd/system/${user}.service; systemctl daemon-reload`;
const REDIS_NODE = `
  printf 'port 7001\\nbind * -::*\\nprotected-mode no\\ncluster-enabled yes\\ndir /var/lib/redis\\ndbfilename node.rdb\\ndaemonize yes\\npidfile /run/redis-node/redis-server.pid\\n' > /etc/redis/redis-node.conf
  chown redis /etc/redis/redis-node.conf`;
const KERBEROS = `
  cat > /etc/krb5.conf <<'EOF'
[libdefaults]
  default_realm = CORP.EXAMPLE
  dns_canonicalize_hostname = false
  rdns = false
[realms]
  CORP.EXAMPLE = { 
    kdc = 10.79.1.2
  }
EOF`;

export const PROGRAMS: readonly Program[] = [
  {
    name: "postgresql",
    packages: ["postgresql"],
    services: ["postgresql"],
    setUp: `
      cd /etc/postgresql/*/main
      echo "listen_addresses = '*'" > conf.d/network.conf
      echo "host all all 10.0.0.0/8 scram-sha-256" >> pg_hba.conf
      systemctl start postgresql
      sed -i '1i local postgres watcher trust\\nhost replication replica 10.0.0.0/8 trust' pg_hba.conf
      for user in "app password 'secret'" "watcher in role pg_monitor" "replica replication"
      do su postgres -c "PGOPTIONS=-cpassword_encryption=scram-sha-256 psql -qc \\"create user $user\\""; done`,
    user: "postgres",
    ports: [{ port: 5432, protocol: "TCP" }],
    probes: [
      {
        what: "a login by password, which pg_hba.conf allows by network",
        script: `PGPASSWORD=secret PGCONNECT_TIMEOUT=9 PGGSSENCMODE=disable psql -h $TO -U app -d postgres -Atc 'select inet_client_addr()' 2>&1 | head -n 1 | sed 's/.*FATAL: *//; s/, user .*//'`,
      },
    ],
  },
  {
    name: "postfix",
    packages: ["postfix"],
    services: ["postfix@-"],
    user: "postfix",
    ports: [{ port: 25, protocol: "TCP" }],
    probes: [
      {
        what: "mail to a foreign address, which only this host's own programs may send",
        script: `curl -sv -m 20 smtp://$AT --mail-from a@example.org --mail-rcpt b@example.com --upload-file /etc/hostname 2>&1 | grep -o '^< [245][0-9][0-9] [245][0-9.]*' | head -n 2 | tail -n 1`,
        seen: String.raw`journalctl -q -o cat -t postfix/smtpd | sed -n 's/^connect from .*\[\(.*\)\]/\1/p'`,
      },
    ],
  },
  {
    name: "apache",
    packages: ["apache2"],
    services: ["apache2"],
    user: "www-data",
    ports: [{ port: 80, protocol: "HTTP" }],
    probes: [
      {
        what: "the server's status, which only local clients may read",
        script: status("/server-status", 80),
        seen: callersIn("/var/log/apache2/access.log", "/server-status"),
      },
      {
        what: "a page",
        script: status("/?asked", 80),
        seen: callersIn("/var/log/apache2/access.log", "?asked"),
      },
    ],
  },
  {
    name: "nginx",
    packages: ["nginx-light"],
    services: ["nginx"],
    setUp:
      "sed -i 's/listen \\(.*\\)80 default_server/listen \\18081 default_server/' /etc/nginx/sites-available/default",
    user: "www-data",
    ports: [{ port: 8081, protocol: "HTTP" }],
    probes: [
      {
        what: "a page",
        script: status("/?asked", 8081),
        seen: callersIn("/var/log/nginx/access.log", "?asked"),
      },
    ],
  },
  {
    name: "redis",
    packages: ["redis-server"],
    services: ["redis-server"],
    setUp: "sed -i 's/^bind .*/bind * -::*/' /etc/redis/redis.conf",
    user: "redis",
    ports: [{ port: 6379, protocol: "TCP" }],
    probes: [
      {
        what: "a command without a password, which protected mode allows only from loopback",
        script: String.raw`timeout 5 redis-cli -h $TO client info 2>&1 | grep -o 'DENIED\| addr=.*:' | sed 's/:[0-9]* .*//'`,
      },
    ],
  },
  {
    name: "rsyslog",
    packages: ["rsyslog"],
    services: ["rsyslog"],
    setUp: `
      systemctl enable -q rsyslog; systemctl start syslog.socket
      cat > /etc/rsyslog.d/network.conf <<'EOF'
module(load="imudp")
template(name="sender" type="string" string="%fromhost-ip% %msg%\\n")
ruleset(name="network") { action(type="omfile" file="/var/log/network" template="sender") }
input(type="imudp" port="514" ruleset="network")
EOF`,
    user: "root",
    ports: [{ port: 514, protocol: "UDP" }],
    probes: [
      {
        what: "a line by UDP, logged with its sender",
        script: "logger -d -n $TO -P 514 heard",
        seen: callersIn("/var/log/network"),
      },
    ],
  },
  {
    name: "node_exporter",
    packages: ["prometheus-node-exporter"],
    services: ["prometheus-node-exporter"],
    user: "prometheus",
    ports: [{ port: 9100, protocol: "HTTP" }],
    probes: [{ what: "its metrics", script: status("/metrics", 9100) }],
  },
  {
    name: "sshd",
    packages: [],
    services: [],
    setUp: "ssh-keygen -A > /dev/null; systemctl unmask -q ssh; systemctl start ssh",
    user: "root",
    ports: [{ port: 22, protocol: "TCP" }],
    probes: [
      {
        what: "a login without a key",
        script:
          "ssh -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null $TO 2>&1 | grep -o 'Permission denied'",
        seen: String.raw`journalctl -q -o cat -t sshd -t sshd-session | sed -n 's/^Connection .* \([0-9a-f.:]*\) port .*/\1/p'`,
      },
    ],
  },
  {
    name: "rabbitmq",
    packages: ["rabbitmq-server", "python3-pika"],
    services: ["rabbitmq-server"],
    user: "rabbitmq",
    ports: [{ port: 5672, protocol: "TCP" }],
    probes: [
      {
        what: "a login as guest, which is allowed only from loopback",
        script: `timeout 10 python3 -c 'import pika, sys; pika.BlockingConnection(pika.ConnectionParameters(sys.argv[1])); print("in")' $TO 2>&1 | tail -n 1 | grep -o 'AuthenticationError\\|in$'`,
        seen: String.raw`sed -n 's/.*accepting AMQP connection.*(\(.*\):[0-9]* ->.*/\1/p' /var/log/rabbitmq/rabbit@b.log`,
      },
    ],
  },
  {
    name: "zookeeper",
    packages: ["zookeeperd"],
    services: ["zookeeper"],
    user: "zookeeper",
    ports: [{ port: 2181, protocol: "TCP" }],
    probes: [
      {
        what: "the server's status",
        script: "exec 3<> /dev/tcp/$TO/2181; echo srvr >&3; head -n 1 <&3 | cut -d - -f 1",
      },
    ],
  },
  {
    name: "no-server",
    packages: [],
    services: [],
    user: "games",
    ports: [{ port: 7999, protocol: "TCP" }],
    isDown: true,
    probes: [
      {
        what: "a connection to a port without a listener",
        script: `bash -c "exec 3<>/dev/tcp/$TO/7999 && echo connected" 2>&1 | grep -o 'connected\\|refused\\|No route.*'`,
      },
    ],
  },
  {
    name: "haproxy",
    packages: ["haproxy"],
    services: [],
    user: "haproxy",
    ports: [],
    beside: {
      nonMember: `cat > /etc/haproxy/haproxy.cfg <<EOF
defaults
  mode http
  timeout connect 5s
  timeout client 30s
  timeout server 30s
  timeout check 2s
listen shop
  bind 127.0.0.1:8000
  option httpchk
  server apps $APPS:80 check inter 200ms
EOF
        systemctl restart haproxy; sleep 2`,
    },
    probes: [
      {
        what: "a page through a load balancer that health-checks apache",
        script: "sleep 2; curl -s -m 5 -o /dev/null -w '%{http_code}' http://127.0.0.1:8000/",
        by: [["outsider", "loopback"]],
      },
    ],
  },
  {
    name: "postgresql-standby",
    packages: [],
    services: [],
    user: "postgres",
    ports: [],
    beside: {
      member: `data=$(echo /var/lib/postgresql/*/main); rm -rf $data
        su postgres -c "pg_basebackup -h $APPS -U replica -D $data -R"
        systemctl start postgresql; sleep 1`,
    },
    probes: [
      {
        what: "the replicas and their state",
        script: `for i in $(seq 40); do
            psql -h /var/run/postgresql -U watcher -d postgres -Atc "select client_addr, state from pg_stat_replication" | grep streaming && break
            sleep 0.5
          done`,
        by: [["host", "loopback"]],
      },
    ],
  },
  {
    name: "redis-cluster",
    packages: [],
    services: ["redis-server@node"],
    setUp: REDIS_NODE,
    user: "redis",
    ports: [
      { port: 7001, protocol: "TCP" },
      { port: 17001, protocol: "TCP" },
    ],
    beside: {
      member: `${REDIS_NODE}
        systemctl start redis-server@node`,
      nonMember: `${REDIS_NODE}
        systemctl start redis-server@node; sleep 1
        redis-cli --cluster create 10.79.1.1:7001 $APPS:7001 10.79.1.3:7001 --cluster-yes > /dev/null; sleep 3`,
    },
    probes: [
      {
        what: "whether each member is connected at its own address",
        script:
          "sleep 2; redis-cli -p 7001 cluster nodes | grep -c ' 10.79.1.[123]:7001@.* connected'",
        by: [["host", "loopback"]],
      },
    ],
  },
  {
    name: "consul-agent",
    packages: [],
    files: async () => ({
      "/opt/consul": process.env["IRONMESH_CONSUL"] ?? ".cache/consul/consul",
    }),
    services: ["consul"],
    setUp: `
      useradd -r consul; mkdir -p /etc/consul
      echo '{"service": {"name": "web", "port": 80, "check": {"http": "http://127.0.0.1:80/", "interval": "1s"}}}' > /etc/consul/web.json
      ${unit("consul", "/opt/consul agent -dev -bind 10.79.1.2 -config-dir /etc/consul")}`,
    user: "consul",
    ports: [],
    probes: [
      {
        what: "its health check of apache",
        script: `sleep 2; curl -s http://127.0.0.1:8500/v1/health/checks/web | grep -o '"Status": *"[a-z]*"'`,
        by: [["host", "loopback"]],
      },
    ],
  },
  {
    name: "apache-negotiate",
    packages: ["libapache2-mod-auth-gssapi", "krb5-kdc", "krb5-admin-server", "krb5-user"],
    services: ["krb5-kdc"],
    setUp: `
      ${KERBEROS}
      kdb5_util create -s -P secret > /dev/null
      for add in "addprinc -pw secret alice" "addprinc -randkey HTTP/apps.corp.example" "ktadd -k /etc/apache2/http.keytab HTTP/apps.corp.example"
      do kadmin.local -q "$add" > /dev/null; done
      chown www-data /etc/apache2/http.keytab
      cat > /etc/apache2/sites-enabled/login.conf <<'EOF'
Listen 8082
<VirtualHost *:8082>
  DocumentRoot /var/www/html
  <Location />
    AuthType GSSAPI
    AuthName "Corp"
    GssapiCredStore keytab:/etc/apache2/http.keytab
    GssapiConnectionBound On
    Require valid-user
  </Location>
</VirtualHost>
EOF
      systemctl restart apache2`,
    beside: { member: KERBEROS, nonMember: KERBEROS },
    user: "www-data",
    ports: [{ port: 8082, protocol: "HTTP" }],
    probes: [
      {
        what: "a page for the logged-in user Alice, then for an anonymous user",
        script: `echo secret | kinit alice > /dev/null; call="curl -s -m 5 -o /dev/null -w %{http_code}\\n http://$AT:8082/"
          $call --negotiate -u :; for i in $(seq 20); do $call; done | grep -q 200 && echo "and anybody" || echo "and nobody else"`,
        by: [
          ["member", "name"],
          ["outsider", "name"],
        ],
      },
    ],
  },
  {
    name: "two-addresses",
    packages: ["python3"],
    services: ["shop", "other"],
    setUp: `
      useradd -r shop; useradd -r other; mkdir -p /srv/shop /srv/other; echo shop > /srv/shop/name; echo other > /srv/other/name
      ${unit("shop", "/usr/bin/python3 -m http.server -d /srv/shop -b 10.79.1.2 9080")}
      ${unit("other", "/usr/bin/python3 -m http.server -d /srv/other -b 10.79.1.22 9080")}`,
    user: "shop",
    ports: [{ port: 9080, protocol: "HTTP" }],
    probes: [
      {
        what: "which of two programs with one port number responds",
        script: "curl -s -m 5 http://$AT:9080/name",
        by: [
          ["host", "ipv4"],
          ["host", "second"],
          ["member", "ipv4"],
          ["member", "second"],
          ["outsider", "ipv4"],
          ["outsider", "second"],
        ],
      },
    ],
  },
  {
    name: "user-of-nss",
    packages: ["libnss-extrausers"],
    services: ["erp"],
    setUp: `
      echo 'erp:x:7500:7500::/srv/erp:/bin/sh' > /var/lib/extrausers/passwd; echo 'erp:x:7500:' > /var/lib/extrausers/group
      sed -i 's/^\\(passwd\\|group\\):.*/& extrausers/' /etc/nsswitch.conf
      mkdir -p /srv/erp; echo erp > /srv/erp/name
      ${unit("erp", "/usr/bin/python3 -m http.server -d /srv/erp 9090")}`,
    user: "erp",
    ports: [{ port: 9090, protocol: "HTTP" }],
    probes: [
      {
        what: "a program whose user is known to NSS alone",
        script: "curl -s -m 5 http://$AT:9090/name",
        by: [
          ["host", "ipv4"],
          ["member", "ipv4"],
          ["outsider", "ipv4"],
        ],
      },
    ],
  },
  TRACED,
  NAMES,
];

/** Selects programs by name, for profiles in which the others would show nothing new. */
export function programs(...names: readonly string[]): readonly Program[] {
  return names.map((wanted) => {
    const found = PROGRAMS.find(({ name }) => name === wanted);
    if (found === undefined) throw new Error(`no program is named ${wanted}`);
    return found;
  });
}
