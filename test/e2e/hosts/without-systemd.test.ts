// Runs the section "Without systemd" of docs/operations/installing.md as written, with a server and
// an agent on one machine. The machine is a set of namespaces with a copy of /etc.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const page = readFileSync("docs/operations/installing.md", "utf8");
const [server, host] = [
  ...page.slice(page.indexOf("## Without systemd")).matchAll(/```sh\n([^`]+)```/g),
].map(([, commands]) => commands);

const MACHINE = `
exec 2>&1 3<dist/meshctl 4<docs/examples/mesh-config.yaml
for dir in /run /var/lib /var/log /usr/local/bin; do mount -t tmpfs -o mode=755 none $dir; done
cp -a /etc /run/etc; mount --bind /run/etc /etc
sed -i /^ironmesh/d /etc/passwd /etc/shadow /etc/group /etc/gshadow
rm /etc/resolv.conf; echo nameserver 10.0.0.5 >/etc/resolv.conf
cat <&3 >/usr/local/bin/meshctl; chmod 755 /usr/local/bin/meshctl
ip link set lo up; ip link add eth0 type veth peer name eth1; ip link set eth0 up; ip link set eth1 up
ip address add 10.0.0.5/24 dev eth0; ip route add default dev eth0
cd /run; cat <&4 >egress.yaml; umask 077
await() { for _ in $(seq 300); do grep -qs "$1" $2 && return; sleep 0.1; done; cat $2; exit 1; }
nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups meshctl "$@" || true; }
`;

const SCRIPT = `${MACHINE}
nobody server
(${server}) >server.log 2>&1 &
await "server started" server.log
$(grep "meshctl auth login" server.log)

meshctl host token create --host early | meshctl join - --no-check --state-dir /run/new/agent
stat -c "%n %a" /run/new /run/new/agent
timeout 20 meshctl agent --state-dir /run/new/agent || true
nobody agent --state-dir /run/new/agent
install -d -o 65534 /run/ironmesh
nobody agent --state-dir /run/new/agent
rm -r /run/ironmesh

meshctl host token create --host vm1 | (${host}) >agent.log 2>&1 &
await "running a new version" agent.log
useradd -r hello
meshctl host grant add vm1 default/hello
meshctl apply --wait -f - <<END
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: hello }
spec:
  hosts: [vm1]
  serviceAccount: hello
  process: { user: hello }
  services: [{ name: hello, ports: [{ port: 80, targetPort: 8080, protocol: HTTP }] }]
END
runuser -u hello -- python3 -u -m http.server 8080 >app.log 2>&1 &
await Serving app.log
curl -s --retry 5 --retry-all-errors -o /dev/null -w "hello: %{http_code}\\n" http://hello/
meshctl apply --dry-run -f egress.yaml
cat server.log agent.log
`;

/** Each attempt has the same token, which only the last one may use. */
const JOIN_AND_RUN = `${MACHINE}
(${server}) >server.log 2>&1 &
await "server started" server.log
$(grep "meshctl auth login" server.log)
meshctl host token create --host vm1 >token
install -d -o 65534 /var/lib/ironmesh/agent /var/log/ironmesh-agent
join="meshctl join - --run --no-check"
caps=+net_admin,+net_raw,+net_bind_service
capable="setpriv --reuid 65534 --regid 65534 --clear-groups --inh-caps $caps --ambient-caps $caps"

$join <token || true
nobody join - --run <token
$capable $join <token || true
install -d -o 65534 /run/ironmesh
$capable $join --state-dir /var/log <token || true
python3 -u -m http.server 15006 >other.log 2>&1 &
await Serving other.log
$capable $join <token || true
kill $!; wait $! || true
$capable $join <token >agent.log 2>&1 &
await "running a new version" agent.log
cat agent.log
`;

function runOnMachine(script: string): string {
  const namespaces = ["--net", "--pid", "--mount-proc", "--kill-child"];
  const { stdout, status } = spawnSync("unshare", [...namespaces, "bash", "-ec", script], {
    env: { HOME: "/run/home", PATH: "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" },
    encoding: "utf8",
    timeout: 120_000,
    killSignal: "SIGKILL",
  });
  expect(status, stdout).toBe(0);
  return stdout;
}

const machineTest = test.skipIf(isSkipped("without systemd", NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE));

machineTest(
  "join --run refuses before it uses the token, and then runs the agent with it",
  () => {
    const stdout = runOnMachine(JOIN_AND_RUN);
    expect([...(stdout.match(/^error: .*/gm) ?? [])], stdout).toEqual(
      [
        "must not run as root",
        "needs CAP_NET_ADMIN",
        "cannot create /run/ironmesh/",
        "--log-dir must be outside of --state-dir",
        "needs port 15006",
      ].map((text) => expect.stringContaining(text)),
    );
    expect(stdout).toContain("vm1 has joined");
  },
  150_000,
);

machineTest(
  "the documented steps give a working mesh, and each shortcut's error links to them",
  () => {
    const stdout = runOnMachine(SCRIPT);
    expect(stdout).toContain("/run/new 755\n/run/new/agent 700\n");
    expect(stdout.match(/^error: .*\n.*#without-systemd$/gm), stdout).toHaveLength(4);
    expect(stdout).toContain("hello: 200");
    expect(stdout).toContain("stay reachable: run the agents of vm1");
    expect(stdout).not.toContain('"level":"error"');
  },
  150_000,
);
