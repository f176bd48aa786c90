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
  `echo '{"apiVersion": "ironmesh.dev/v1", "kind": "Workload", "metadata": {"name": "extra", "namespace": "default"}, "spec": ${spec}}' | meshctl apply --now --yes -f -`;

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
  "redirect/rules": [{ here: "meshctl host redirect remove" }],
  "server/accepted": [{ operator: "meshctl host remove a --yes" }],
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
  "agent/closed": "needs a newer agent build",
  "agent/member": "the config server supplies the hint; see test/e2e/lifecycle/clones.test.ts",
  "agent/old-processes":
    "an operator chooses which clients reconnect; see test/e2e/lifecycle/old-processes.test.ts",
  "agent/refused": "an operator must fix the resource",
  "agent/serving": "the hint only points to the agent's status",
  "agent/threads": "the remedy is a bug report",
  "agent/unit": "the fix depends on the cause in the log",
  "agent/user": "an operator must choose a dedicated user",
  "agent/version": "needs a newer agent build",
  "clock/daemon": "the remedy installs a package",
  "clock/offset": "test machines cannot set the clock",
  "conntrack/drops": "the counters only reset at boot",
  "conntrack/table-full": "the limit is machine-wide; see test/netns/check.test.ts",
  "gossip/clocks": "the remedy runs on another host",
  "gossip/down": "the remedy runs on another host",
  "gossip/never-seen": "the remedy changes a firewall between hosts",
  "host/architecture": "needs another machine",
  "host/disk": "an operator must choose which files to delete",
  "host/memory": "an operator must choose which processes to stop",
  "host/memory-limit": "test machines have no memory limits",
  "host/open-files": "the limit is machine-wide",
  "host/root": "the hint only says to run the check as root",
  "kernel/io_uring": "the sysctl is machine-wide",
  "kernel/selinux": "needs SELinux; test/vm/selinux.test.ts runs the remedy for wrong labels",
  "kernel/version": "needs another kernel",
  "leftovers/chains": "test/netns/check.test.ts runs the remedy",
  "leftovers/demo": "needs the namespaces of a killed demo",
  "leftovers/own-rules": "see test/netns/check.test.ts",
  "leftovers/process": "an operator must stop the other mesh",
  "names/capture": "an operator must choose the resolver",
  "names/mesh-name": "the hint only points to the redirect status and the log",
  "names/external-name": "an operator must fix the resolver",
  "names/resolved":
    "needs systemd-resolved configured so that queries bypass the agent; tested manually",
  "names/resolvers": "an operator must configure a resolver",
  "networks/gateways": "the remedy changes a firewall between sites",
  "networks/partner": "the remedy changes a firewall between two meshes",
  "networks/silent": "the remedy changes a firewall between sites",
  "ports/not-listening": "the fix depends on the cause in the log",
  "ports/port-conflict": "an operator must move the other program to another port",
  "redirect/order": "see test/netns/check.test.ts",
  "redirect/owner-match": "an operator must decide which policy replaces the rule",
  "redirect/past-the-agent": "an operator must restart the client",
  "redirect/saved-firewall": "see test/netns/saved-firewall.test.ts",
  "redirect/dry-run": "an operator must fix the reported cause",
  "server/reach": "the fault is in the server or the network; see test/e2e/hosts/check.test.ts",
  "server/ca": "test/e2e/security/own-ca.test.ts runs the remedy",
  "server/mesh-port": "test/e2e/observability/reasons.test.ts opens the port again",
  "server/session": "clears once the errors reported before it are fixed",
  "server/token": "the remedy creates a token, which other remedies already cover",
  "server/trust": "needs a replaced CA, or another server at the same address",
  "server/version": "needs a build of another version",
  "trust/roots": "needs an expiring root certificate",
  "workloads/address": "an operator must change the app or the Workload",
  "workloads/conflict": "an operator must change the Workload",
  "workloads/confined": "test machines do not enforce IPAddressDeny=",
  "workloads/missing": "an operator must create the intended user or slice",
  "workloads/not-listening": "an operator must start the app",
  "workloads/opened-as-root": "an operator must change the unit and the Workload",
  "workloads/owner": "an operator must change the app or the Workload",
  "workloads/protocol": "an operator must change the Workload",
};
