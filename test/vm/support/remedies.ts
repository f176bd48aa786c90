// Lists every problem that `meshctl check` can report, as `GROUP/CHECK`. Each has a fault that
// causes it, for test/vm/remedies.test.ts, or the reason why its remedy cannot be automated.
// cli/check/tests/remedies.test.ts checks that the list is complete.

/**
 * `here` runs as root on the member, machine a. `operator` runs on the server's machine, with an
 * operator's login.
 */
export type Fault = { readonly here: string } | { readonly operator: string };

const STATE = "/var/lib/ironmesh/agent";
const UNIT = "ironmesh-agent";
const workload = (spec: string): string =>
  `echo '{"apiVersion": "ironmesh.dev/v1", "kind": "Workload", "metadata": {"name": "extra", "namespace": "default"}, "spec": ${spec}}' | meshctl apply -f -`;

export const FAULTS: { readonly [check: string]: readonly Fault[] } = {
  "agent/not-running": [
    { here: `systemctl stop ${UNIT}` },
    { here: "rm /run/ironmesh/admin.sock" },
  ],
  "agent/unit-enabled": [{ here: `systemctl disable -q ${UNIT}` }],
  "agent/restarts": [{ here: `systemctl kill -s KILL ${UNIT}; sleep 2` }],
  "kernel/callers": [{ here: "sysctl -qw net.ipv4.tcp_fwmark_accept=0" }],
  "kernel/port-range": [{ here: "sysctl -qw net.ipv4.ip_local_port_range='10000 60999'" }],
  "kernel/ports": [{ here: "sysctl -qw net.ipv4.ip_local_port_range='40000 40900'" }],
  "kernel/syn-cookies": [{ here: "sysctl -qw net.ipv4.tcp_syncookies=2" }],
  "redirect/rules": [{ here: "meshctl redirect remove" }],
  "server/accepted": [{ operator: "meshctl host remove a" }],
  "trust/damaged": ["host.json", "trust.json", "identities/default@extra.json"].map((name) => ({
    here: `echo x > ${STATE}/${name}; chown ironmesh: ${STATE}/${name}; chmod 600 ${STATE}/${name}`,
  })),
  "trust/mode": [{ here: `chmod 644 ${STATE}/host.json` }, { here: `chmod 755 ${STATE}` }],
  "trust/owner": [{ here: `chown root ${STATE}/host.json` }],
  "trust/certificate": [
    { here: `sed -i 's/"keyPem":"[^"]*"/"keyPem":"x"/' ${STATE}/identities/*host.a.json` },
  ],
  "trust/missing": [
    {
      operator: workload(
        '{"hosts": ["a"], "serviceAccount": "extra", "process": {"user": "nobody"}}',
      ),
    },
  ],
};

/** Remedies that no test can run, each with the reason. */
export const BY_HAND: { readonly [check: string]: string } = {
  "agent/closed": "needs a newer agent",
  "agent/member": "the server's words: test/e2e/lifecycle/clones.test.ts",
  "agent/old-processes":
    "a person chooses which clients reconnect: test/e2e/lifecycle/old-processes.test.ts",
  "agent/refused": "a person mends the resource",
  "agent/serving": "points to where the reason stands",
  "agent/threads": "a bug to report",
  "agent/unit": "points to the log, which names the reason",
  "agent/user": "a person chooses a user",
  "agent/version": "needs a newer agent",
  "clock/daemon": "installs a package",
  "clock/offset": "machines of the tests may not set the clock",
  "conntrack/drops": "counts since boot",
  "conntrack/table-full": "the machine's limit: test/netns/check.test.ts",
  "gossip/clocks": "is done on another host",
  "gossip/down": "is done on another host",
  "gossip/unheard": "is done in a firewall between hosts",
  "host/architecture": "needs another machine",
  "host/disk": "a person chooses what goes",
  "host/memory": "a person chooses what ends",
  "host/memory-limit": "machines of the tests have no limits of memory",
  "host/open-files": "the machine's limit",
  "host/root": "asks for root",
  "kernel/io_uring": "the machine's switch",
  "kernel/selinux": "points to the log; machines of the tests have no SELinux",
  "kernel/version": "needs another kernel",
  "leftovers/chains": "test/netns/check.test.ts does what it says",
  "leftovers/demo": "of a demo that was killed",
  "leftovers/own-rules": "test/netns/check.test.ts",
  "leftovers/process": "a person ends the other mesh",
  "names/capture": "a person chooses the resolver",
  "names/containers": "test/e2e/hosts/containers.test.ts has containers with either backend",
  "names/mesh-name": "points to where the reason stands",
  "names/outside": "a person mends the resolver",
  "names/resolved":
    "needs systemd-resolved with options that keep questions from the agent; tried by hand",
  "names/resolvers": "a person names a resolver",
  "networks/gateways": "is done in a firewall between sites",
  "networks/silent": "is done in a firewall between sites",
  "ports/not-listening": "points to the log, which names the reason",
  "ports/taken": "a person moves the other program",
  "redirect/order": "test/netns/check.test.ts",
  "redirect/past-the-agent": "a person restarts the caller",
  "redirect/trial": "a person mends what it names",
  "server/reach": "the server or the network between: test/e2e/hosts/check.test.ts",
  "server/session": "ends with what stands above it",
  "server/token": "makes a token, as others do",
  "server/trust": "the CA was made anew, or somebody else answers",
  "server/version": "needs another version",
  "trust/roots": "the CA ends",
  "workloads/bridge": "a person chooses the networks of tasks",
  "workloads/address": "a person changes the app or the Workload",
  "workloads/conflict": "a person changes the Workload",
  "workloads/confined": "machines of the tests filter no unit's packets",
  "workloads/missing": "a person makes the user or slice that he meant",
  "workloads/not-listening": "a person starts the app",
  "workloads/opened-as-root": "a person changes the unit and the Workload",
  "workloads/owner": "a person changes the app or the Workload",
  "workloads/protocol": "a person changes the Workload",
};
