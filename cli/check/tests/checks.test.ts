// Tests each check of `meshctl check` as a pure function of the host's facts.

import { expect, test } from "bun:test";
import { findingsOf } from "#cli/check/checks/all-checks.ts";
import { checkLeftovers } from "#cli/check/checks/leftovers.ts";
import type { AgentFacts, Facts } from "#cli/check/facts.ts";
import { nftChainsOf } from "#cli/check/reading/firewall.ts";
import type { SelinuxFacts } from "#cli/check/reading/selinux.ts";
import type { ServerFacts } from "#cli/check/reading/server.ts";
import { AS_ROOT, countsOf, type Finding } from "#cli/host/finding.ts";
import { parseAgentOptions } from "#cli/options/agent-options.ts";
import {
  AGENT,
  agentFacts,
  bareFacts,
  healthyFacts,
  listening,
  NOW_MS,
} from "#test/support/base/check-facts.ts";

const HOUR_MS = 3_600_000;
const URL_OF_SERVER = "https://10.0.0.5:15010";
const healthy = healthyFacts();
const files = healthy.files?.ok === true ? healthy.files.value : undefined;
const problems = (facts: Facts): readonly Finding[] =>
  findingsOf(facts).filter(({ level }) => level !== "ok");

/** Asserts that the facts give exactly one warning or error, and returns it. */
function only(facts: Facts): Finding {
  const found = problems(facts);
  expect(found).toHaveLength(1);
  return found[0] as Finding;
}
const withHost = (host: Partial<Facts["host"]>) =>
  healthyFacts({ host: { ...healthy.host, ...host } });
const withKernel = (kernel: Partial<Facts["kernel"]>) =>
  healthyFacts({ kernel: { ...healthy.kernel, ...kernel } });
const withAgent = (more: Partial<AgentFacts>) =>
  healthyFacts({ agent: { ok: true, value: agentFacts(more) } });
const withStatus = (status: Partial<AgentFacts["status"]>) =>
  withAgent({ status: { ...agentFacts().status, ...status } });
const withServer = (outcome: ServerFacts["outcome"]) =>
  healthyFacts({ servers: [{ url: URL_OF_SERVER, outcome }] });
const withFiles = (more: object) =>
  healthyFacts({
    files: { ok: true, value: { ...(files as NonNullable<typeof files>), ...more } },
  });

test("a healthy member, and a host ready to join, have only ok findings", () => {
  expect(problems(healthy)).toEqual([]);
  expect(problems(bareFacts())).toEqual([]);
  expect(countsOf(findingsOf(healthy)).ok).toBeGreaterThan(20);
});

test("an unresponsive agent is not reported as a port conflict on its own ports", () => {
  const silent = { why: "no response", hint: "systemctl restart ironmesh-agent" };
  const found = only(healthyFacts({ agent: { ok: false, error: silent } }));
  expect(found).toMatchObject({ group: "agent", check: "running", level: "warning" });
  const gone = only(healthyFacts({ agent: undefined })); // The admin socket was removed from the disk.
  expect(gone).toMatchObject({
    check: "not-running",
    hint: expect.stringContaining("systemctl restart ironmesh-agent"),
  });
});

test("the package's disabled units are no error before a join, with or without root", () => {
  const unit = { active: "inactive", enabled: "disabled", result: "success", restarts: 0 };
  const units = ["ironmesh-agent.service", "ironmesh-redirect.service"].map((name) => ({
    name,
    ...unit,
  }));
  expect(problems(bareFacts({ units }))).toEqual([]);
  const asUser = bareFacts({ units, isRoot: false, files: { ok: false, error: AS_ROOT } });
  expect(problems(asUser).filter(({ level }) => level === "error")).toEqual([]);
  // Without root, a host that joined with --no-service looks the same.
  expect(problems(asUser).filter(({ check }) => check === "running")).toHaveLength(1);
  const unreadable = { ok: false, error: { why: "host.json is not JSON", hint: "" } } as const;
  expect(problems(bareFacts({ units, files: unreadable })).map(({ check }) => check)).toContain(
    "not-running",
  );
  const failed = { ...unit, name: "ironmesh-join.service", active: "failed", result: "exit-code" };
  expect(only(bareFacts({ units: [...units, failed] })).check).toBe("unit");
  expect(problems(healthyFacts({ units })).map(({ check }) => check)).toEqual([
    "unit-enabled",
    "unit-enabled",
  ]);
});

test("every warning and error has a next step", () => {
  const worst = healthyFacts({
    agent: undefined,
    isRoot: false,
    sockets: [],
    redirect: { ok: false, error: AS_ROOT },
    firewall: { ok: false, error: AS_ROOT },
    files: { ok: false, error: AS_ROOT },
    names: { ...healthy.names, resolvers: [] },
    processes: [],
    servers: [],
  });
  const found = problems(worst);
  expect(found.length).toBeGreaterThan(6);
  for (const { hint } of found) expect(hint).not.toBeEmpty();
});

test("host checks: memory, memory limit, open files, disk, architecture", () => {
  expect(only(withHost({ memoryFreeBytes: 1e8 })).level).toBe("warning");
  expect(only(withHost({ memoryLimitBytes: 1e8 })).hint).toContain("MemoryMax=384M");
  expect(only(withHost({ diskFreeBytes: 1e6 })).level).toBe("error");
  expect(only(withHost({ architecture: "ppc64" })).message).toContain("ppc64");
  expect(only(withHost({ files: { open: 95, max: 100 } })).hint).toBe("sysctl -w fs.file-max=200");
  expect(only(withAgent({ openFilesMax: 1_024 })).message).toContain("512 connections");
});

test("SELinux checks: the module, the labels and the agent's domain", () => {
  const fine = {
    mode: "enforcing",
    hasModule: true,
    mislabeled: [],
    agentDomain: undefined,
  } as const;
  const withSelinux = (change: Partial<SelinuxFacts>) =>
    healthyFacts({ selinux: { ...fine, ...change } });
  expect(problems(withSelinux({ agentDomain: "ironmesh_agent_t" }))).toEqual([]);
  expect(only(withSelinux({ hasModule: false })).level).toBe("error");
  expect(only(withSelinux({ hasModule: false, mode: "permissive" })).level).toBe("warning");
  expect(only(withSelinux({ mislabeled: ["/etc/ironmesh/a", "/etc/ironmesh/b"] }))).toMatchObject({
    level: "error",
    message: expect.stringContaining("/etc/ironmesh/a"),
    hint: expect.stringMatching(/^restorecon /),
  });
  expect(only(withSelinux({ agentDomain: "initrc_t" })).message).toContain("initrc_t");
  for (const unknown of [{ hasModule: undefined }, { mislabeled: undefined }])
    expect(only(withSelinux(unknown)).message).toContain("could not be checked");
});

test("kernel checks: version, SYN cookies, io_uring, ephemeral ports that overlap the agent's", () => {
  expect(only(withKernel({ release: "3.10.0-1160.el7.x86_64" })).level).toBe("error");
  expect(only(withKernel({ release: "4.18.0-553.el8_10.x86_64" })).level).toBe("warning");
  const gap = {
    name: "table-owner",
    guard: "weaker",
    found: "no owners",
    hint: "upgrade",
  } as const;
  expect(only(bareFacts({ gaps: { ok: true, value: [gap] } }))).toMatchObject({
    level: "error",
    hint: expect.stringContaining("--accept-gap table-owner"),
  });
  const missing = { ...gap, guard: "missing" } as const;
  expect(only(healthyFacts({ gaps: { ok: true, value: [missing] } })).level).toBe("error");
  expect(only(healthyFacts({ gaps: { ok: true, value: [gap] } }))).toMatchObject({
    check: "table-owner",
    level: "warning",
    message: "no owners",
    hint: "upgrade",
  });
  expect(only(withKernel({ release: "5.4.0-216-generic" })).level).toBe("warning");
  expect(problems(withKernel({ release: "5.10.0-33-amd64" }))).toEqual([]);
  expect(only(withKernel({ synCookies: 2 })).hint).toContain("tcp_syncookies=1");
  expect(only(withKernel({ uringDisabled: 2 })).level).toBe("warning");
  const overlap = only(withKernel({ portRange: [1_024, 60_999], reservedPorts: "15000-15060,80" }));
  expect(overlap.hint).toStartWith(
    "sysctl -w net.ipv4.ip_local_reserved_ports=15000-15060,80,15946,14481",
  );
  expect(only(withKernel({ portRange: [50_000, 50_999] })).message).toContain("only 1000 ports");
  const hidden = { ...healthy.kernel, hidesCallers: ["net.ipv4.fwmark_reflect"] };
  expect(only(healthyFacts({ kernel: hidden })).hint).toStartWith(
    "sysctl -w net.ipv4.fwmark_reflect=1",
  );
  expect(problems(bareFacts({ kernel: hidden }))).toEqual([]); // Joining sets it.
});

test("conntrack checks: a table that is filling up, is full, or has dropped packets", () => {
  const conntrack = (count: number, dropped = 0, forgotten = 0) =>
    withKernel({ conntrack: { count, max: 1_000, dropped, evicted: forgotten } });
  expect(only(conntrack(750))).toMatchObject({ check: "table-full", level: "warning" });
  expect(only(conntrack(950))).toMatchObject({ check: "table-full", level: "error" });
  expect(only(conntrack(950)).hint).toContain("nf_conntrack_max=2000");
  expect(only(conntrack(5, 3)).message).toContain("3 packets were dropped");
  expect(problems(withKernel({ conntrack: undefined }))).toEqual([]);
});

test("a port conflict is reported with its owner, unless systemd holds the port or the address differs", () => {
  const nginx = { pid: 77, uid: 33, name: "nginx", args: ["nginx:", "master"] };
  const withListener = (more: object) =>
    bareFacts({
      processes: [...healthy.processes, nginx],
      sockets: [listening(15_006, { uid: 33, pids: [77], ...more })],
    });
  const found = only(withListener({}));
  expect(found).toMatchObject({ check: "port-conflict", level: "error" });
  expect(found.message).toContain(
    "port 15006/tcp (inbound) is taken by pid 77 (nginx: nginx: master), uid 33",
  );
  expect(found.hint).toContain("systemctl status 77");
  expect(problems(withListener({ pids: [1] }))).toEqual([]);
  expect(problems(bareFacts({ sockets: [listening(15_001, { address: "10.0.0.9" })] }))).toEqual(
    [],
  );
  expect(
    only(bareFacts({ sockets: [listening(15_946, { protocol: "udp", pids: [90] })] })).message,
  ).toContain("15946/udp (gossip) is taken by pid 90 (chronyd");
});

test("port checks with a running agent: a second listener, and a missing listener", () => {
  const second = healthyFacts({
    sockets: [...healthy.sockets, listening(15_008, { uid: 33, pids: [90] })],
  });
  expect(only(second).check).toBe("port-conflict");
  const lacking = healthyFacts({ sockets: healthy.sockets.filter(({ port }) => port !== 15_008) });
  expect(only(lacking)).toMatchObject({ check: "not-listening", group: "ports" });
});

test("agent checks: not running, version skew, no snapshot, rejected config, replaced threads, root", () => {
  const none = problems(healthyFacts({ agent: undefined, sockets: [] }));
  expect(none[0]).toMatchObject({ check: "not-running", level: "error" });
  const older = problems(withStatus({ agentVersion: "0.9.0" }));
  expect(older.map(({ group }) => group)).toEqual(["agent", "server"]);
  expect(older[0]?.hint).toContain("meshctl upgrade");
  expect(only(withAgent({ snapshot: undefined })).check).toBe("serving");
  expect(only(withStatus({ problems: ["spec.http is odd"] })).message).toContain(
    "spec.http is odd",
  );
  expect(only(withStatus({ threadsReplaced: 2 })).level).toBe("warning");
  const closed = [{ document: "AuthorizationPolicy a/b", unknown: ["spec.x"] }];
  expect(only(withStatus({ failClosed: closed })).message).toContain("does not support spec.x");
  expect(only(withAgent({ uid: 0 })).level).toBe("error");
});

test("unit checks: failed, disabled, restarted", () => {
  const unit = (more: object) =>
    healthyFacts({ units: (healthy.units ?? []).map((one) => ({ ...one, ...more })) });
  expect(only(unit({ active: "failed", result: "exit-code" })).message).toContain("exit-code");
  expect(only(unit({ enabled: "disabled" })).hint).toContain("systemctl enable");
  expect(only(unit({ restarts: 3 })).level).toBe("warning");
});

test("units that run on demand need not be enabled, and are reported when they fail", () => {
  for (const [name, enabled] of [
    ["ironmesh-join.service", "disabled"],
    ["ironmesh-undo.service", "static"],
  ] as const) {
    const idle = { name, enabled, active: "inactive", result: "success", restarts: 0 };
    const failed = { ...idle, active: "failed", result: "exit-code" };
    expect(only(healthyFacts({ units: [idle, failed] })).message).toBe(
      `${name} failed (exit-code)`,
    );
  }
});

test("server checks: unreachable, untrusted, host not a member, version skew, no session", () => {
  const refused = { self: undefined, refusal: "401: this host is not a member any more" };
  const clock = { aheadMs: 0, withinMs: 1 };
  expect(only(withServer({ is: "unreachable", why: "ECONNREFUSED" }))).toMatchObject({
    level: "error",
    hint: expect.stringContaining("nc -vz 10.0.0.5 15010"),
  });
  expect(
    only(withServer({ is: "not_trusted", why: "SELF_SIGNED", validMs: undefined })).level,
  ).toBe("error");
  expect(only(withServer({ is: "answered", clock, ...refused })).message).toContain(
    "not a member any more",
  );
  const self = { host: "vm1", serviceAccounts: [], serverVersion: "0.9.0", wallMs: NOW_MS };
  expect(only(withServer({ is: "answered", clock, self, refusal: undefined })).message).toContain(
    "the server runs 0.9.0, this host 1.0.0",
  );
  const server = { url: URL_OF_SERVER, isConnected: false, lastError: "ETIMEDOUT" };
  expect(only(withStatus({ server })).message).toContain("ETIMEDOUT");
});

test("one unreachable server out of two is a warning", () => {
  const unreachable = {
    url: "https://10.0.0.6:15010",
    outcome: { is: "unreachable", why: "x" },
  } as const;
  expect(only(healthyFacts({ servers: [...healthy.servers, unreachable] })).level).toBe("warning");
});

test("before joining, the token's server is checked and an expired token is reported", () => {
  const token = { host: "vm9", expiresAtMs: NOW_MS + HOUR_MS };
  const reachable = {
    url: URL_OF_SERVER,
    outcome: {
      is: "answered",
      self: undefined,
      refusal: "401",
      clock: { aheadMs: 10, withinMs: 500 },
    },
  } as const;
  expect(problems(bareFacts({ token, servers: [reachable] }))).toEqual([]);
  const late = bareFacts({ token: { ...token, expiresAtMs: NOW_MS - 1 }, servers: [reachable] });
  expect(only(late).hint).toContain("meshctl host token create --host vm9");
});

test("clock checks: small skew, skew beyond the certificates' tolerance, skew that fails TLS", () => {
  const off = (aheadMs: number) =>
    withServer({
      is: "answered",
      self: { host: "vm1", serviceAccounts: [], serverVersion: "1.0.0", wallMs: NOW_MS },
      refusal: undefined,
      clock: { aheadMs, withinMs: 5 },
    });
  expect(only(off(60_000))).toMatchObject({ group: "clock", level: "warning" });
  expect(only(off(60_000)).message).toContain("60 s behind");
  expect(only(off(-400_000))).toMatchObject({ group: "clock", level: "error" });
  expect(only(off(-400_000)).message).toContain("400 s ahead of");
  const validMs = [NOW_MS + HOUR_MS, NOW_MS + 25 * HOUR_MS] as const;
  const refused = problems(withServer({ is: "not_trusted", why: "CERT_NOT_YET_VALID", validMs }));
  expect(refused.map(({ group }) => group)).toEqual(["server", "clock"]);
  expect(refused[1]?.message).toContain("at least 3600 s behind");
  expect(
    only(healthyFacts({ processes: healthy.processes.filter(({ pid }) => pid !== 90) })),
  ).toMatchObject({
    check: "daemon",
    level: "warning",
  });
});

test("trust checks: modes, owners, damaged files, roots, and expiring, invalid or missing certificates", () => {
  const path = "/var/lib/ironmesh/agent/host.json";
  expect(only(withFiles({ files: [{ path, uid: AGENT.uid, mode: 0o644 }] })).hint).toBe(
    `chmod 600 ${path}`,
  );
  expect(only(withFiles({ files: [{ path, uid: 0, mode: 0o600 }] })).hint).toBe(
    `chown -h ${AGENT.uid} ${path}`,
  );
  expect(only(withFiles({ damaged: [path] })).check).toBe("damaged");
  expect(only(withFiles({ roots: [] })).level).toBe("error");
  const root = { sha256: "00", notBeforeMs: 0, notAfterMs: NOW_MS + 24 * HOUR_MS };
  expect(only(withFiles({ roots: [root] })).level).toBe("warning");
  const certificates = files?.certificates ?? [];
  const changed = (more: object) =>
    withFiles({
      certificates: certificates.map((one, i) => (i === 0 ? { ...one, ...more } : one)),
    });
  expect(only(changed({ notAfterMs: NOW_MS - 1 })).message).toContain("expired");
  expect(only(changed({ notAfterMs: NOW_MS + HOUR_MS })).level).toBe("warning");
  expect(only(changed({ notBeforeMs: NOW_MS + HOUR_MS })).message).toContain("valid only from");
  expect(only(changed({ flaw: "its key is another one's" })).level).toBe("error");
  expect(only(withFiles({ certificates: certificates.slice(0, 1) })).hint).toContain(
    "meshctl host grant add vm1 default/reviews",
  );
});

test("DNS checks: no resolver, an uncapturable one, a silent one, and a name that bypasses the agent", () => {
  const names = (more: Partial<Facts["names"]>) =>
    healthyFacts({ names: { ...healthy.names, ...more } });
  const silence = { is: "silence", why: "no response within 1200 ms" } as const;
  expect(only(names({ resolvers: [], external: [], mesh: undefined })).check).toBe("resolvers");
  expect(only(names({ refusal: '"fe80::1%eth0" is no address' })).hint).toContain("no-dns");
  expect(only(names({ external: [{ resolver: "10.0.0.1", result: silence }] })).level).toBe(
    "warning",
  );
  const mesh = { name: "a.default.mesh", expected: "240.240.0.2" };
  const elsewhere = { is: "answer", code: "NXDOMAIN", addresses: [] } as const;
  expect(only(names({ mesh: { ...mesh, result: elsewhere } })).message).toContain("is NXDOMAIN");
  expect(only(names({ mesh: { ...mesh, result: silence } })).level).toBe("error");
  expect(only(names({ byResolved: { ...mesh, result: elsewhere } })).hint).toContain("nsswitch");
});

test("a warning in the agent's status becomes an error with a next step", () => {
  const trouble = {
    message: "this machine's clock is 600 s behind",
    hint: "set it",
  };
  const status = {
    ...agentFacts().status,
    warnings: [{ code: "clock_skew" as const, ...trouble }],
  };
  expect(only(withAgent({ status }))).toMatchObject({ level: "error", ...trouble });
});

test("gossip checks: a member never seen and one that is down, except just after the agent starts", () => {
  const [member] = agentFacts().members.members;
  const pool = (more: object, uptimeSeconds = 3_600) =>
    withAgent({
      status: { ...agentFacts().status, uptimeSeconds },
      members: {
        observer: "vm1",
        members: [{ ...(member as NonNullable<typeof member>), ...more }],
      },
    });
  expect(only(pool({ status: "unknown" })).hint).toContain("open 15946");
  expect(only(pool({ status: "dead", isDown: true })).message).toContain("vm2");
  const slow = { status: "left", isDown: true, clockAheadMs: -600_000 };
  expect(only(pool(slow)).message).toContain("vm2 (its clock is 10m behind)");
  expect(problems(pool({ status: "unknown" }, 2))).toEqual([]);
});

test("redirect checks: drifted, failed, disabled, and the dry run before joining", () => {
  const redirect = (value: NonNullable<Extract<Facts["redirect"], { ok: true }>>["value"]) =>
    only(healthyFacts({ redirect: { ok: true, value } }));
  expect(redirect({ is: "differences", lines: ["chain out is missing"] })).toMatchObject({
    level: "error",
    hint: "meshctl host redirect apply",
  });
  expect(redirect({ is: "failed", reason: "no such user" }).message).toContain("no such user");
  const fails = { ok: true, value: { is: "fails", reason: "no nft" } } as const;
  expect(only(bareFacts({ dryRun: fails })).message).toContain("no nft");
  const none = { ...healthy, options: parseAgentOptions(["--redirect", "none"]) };
  expect(problems({ ...none, redirect: undefined })).toEqual([]);
});

test("a saved firewall that contains the mesh's rules is reported, with the command to remove them", () => {
  const found = only(healthyFacts({ savedRules: ["/etc/iptables/rules.v4"] }));
  expect(found).toMatchObject({ level: "warning", check: "saved-firewall" });
  expect(found.hint).toStartWith("meshctl host redirect clean-saved");
});

const ours = "-p tcp -m comment --comment x -j IRONMESH_OUT";
const natOf = (
  output: readonly string[],
  more: Readonly<Record<string, readonly string[]>> = {},
) => ({
  program: "iptables-nft",
  table: "nat",
  chains: [
    { name: "OUTPUT", isBuiltIn: true, rules: output },
    ...Object.entries(more).map(([name, rules]) => ({ name, isBuiltIn: false, rules })),
  ],
});
const withRules = (...args: Parameters<typeof natOf>) =>
  healthyFacts({ firewall: { ok: true, value: { iptables: [natOf(...args)], nft: [] } } });

test("only an earlier iptables rule that diverts connections is reported, with the command to remove it", () => {
  const docker = "! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER";
  const dnat = { DOCKER: ["-p tcp -m tcp --dport 8080 -j DNAT --to-destination 172.17.0.2:80"] };
  expect(only(withRules([docker, ours], dnat)).hint).toBe(
    `if nothing needs it: iptables-nft -t nat -D OUTPUT ${docker}`,
  );
  expect(problems(withRules([ours, docker], dnat))).toEqual([]);
  expect(problems(withRules([docker, ours], { DOCKER: ["-j LOG"] }))).toEqual([]);
  expect(problems(withRules([docker, ours], { DOCKER: ["-j DOCKER"] }))).toEqual([]);
  expect(only(withRules(["-p tcp -j RETURN", ours])).check).toBe("order");
});

test("another nft table whose NAT runs before our nft table is reported", () => {
  const chain = { hook: "output", type: "nat", calls: [], verdicts: ["dnat"] };
  const nft = (priority: number, turns: readonly string[] = ["dnat"]) =>
    healthyFacts({
      firewall: {
        ok: true,
        value: {
          iptables: [],
          nft: [
            { ...chain, table: "inet ironmesh", name: "nat_output", priority: -101, verdicts: [] },
            { ...chain, table: "ip other", name: "out", priority, verdicts: turns },
          ],
        },
      },
    });
  expect(only(nft(-150)).hint).toContain("nft delete chain ip other out");
  expect(problems(nft(-100))).toEqual([]);
  expect(problems(nft(-150, ["drop"]))).toEqual([]);
});

test("another program's rule for a user or cgroup is reported once, and ours are not", () => {
  const rule = "-d 192.0.2.1/32 -m owner --uid-owner 1000 -j REJECT";
  expect(only(withRules([ours], { mine: [rule, rule] }))).toMatchObject({
    check: "owner-match",
    message: expect.stringContaining(rule),
  });
  expect(problems(withRules([ours], { IRONMESH_OUT: [rule] }))).toEqual([]);
  const inTable = (name: string) => {
    const chains = [{ name: "out", rules: ["meta skuid 1000 reject"] }];
    const nft = nftChainsOf({ name, isDormant: false, chains, sets: new Map() });
    return healthyFacts({ firewall: { ok: true, value: { iptables: [], nft } } });
  };
  expect(only(inTable("inet mine")).message).toContain("nft inet mine out has `meta skuid 1000");
  expect(problems(inTable("inet ironmesh_observed_1"))).toEqual([]);
});

test("leftover checks: other meshes' rules and programs, and our rules without an agent", () => {
  const active = only(
    withRules([ours, "-p tcp -j ISTIO_OUTPUT"], { ISTIO_OUTPUT: ["-j ISTIO_REDIRECT"] }),
  );
  expect(active).toMatchObject({ group: "leftovers", level: "error" });
  expect(active.message).toContain("Istio's rules are active in iptables-nft nat: ISTIO_OUTPUT");
  expect(active.hint).toContain("grep -v -e ':ISTIO_'");
  for (const chain of ["CONSUL_PROXY_OUTPUT", "KUMA_MESH_OUTBOUND", "PROXY_INIT_REDIRECT"])
    expect(only(withRules([], { [chain]: [] }))).toMatchObject({
      group: "leftovers",
      level: "warning",
    });
  const dataplane = { pid: 88, uid: 100, name: "consul-dataplan", args: [] };
  const inContainer = [...healthy.processes, { ...dataplane, isInOtherNetns: true }];
  expect(checkLeftovers(healthyFacts({ processes: inContainer }))).toEqual(checkLeftovers(healthy));
  expect(only(healthyFacts({ processes: [...healthy.processes, dataplane] })).message).toContain(
    "Consul",
  );
  const orphan = bareFacts({
    firewall: { ok: true, value: { iptables: [natOf([ours], { IRONMESH_OUT: [] })], nft: [] } },
  });
  expect(only(orphan).hint).toBe("meshctl host redirect remove");
  expect(only(withHost({ namespaces: ["im-demo-web", "mine"] })).message).toEndWith(
    "namespaces: im-demo-web",
  );
});

test("workload checks: an app that is not listening, is on another address, or runs as another user", () => {
  const app = (more: object | undefined) =>
    healthyFacts({
      sockets: [
        ...healthy.sockets.filter(({ port }) => port !== 9_080),
        ...(more === undefined ? [] : [listening(9_080, { uid: 1_001, ...more })]),
      ],
    });
  expect(only(app(undefined)).check).toBe("not-listening");
  expect(only(app({ address: "127.0.0.1" })).hint).toContain("address: loopback");
  expect(only(app({ uid: 33 })).message).toContain(
    "served by uid 33, and the Workload is uid 1001",
  );
  expect(problems(app({ address: "10.0.0.9" }))).toEqual([]);
  const missing = ["workload default/batch: this host has no slice batch.slice"];
  const { redirect } = agentFacts().status;
  expect(only(withStatus({ redirect: { ...redirect, missing } }))).toMatchObject({
    group: "workloads",
    check: "missing",
    level: "warning",
    message: expect.stringContaining("no slice batch.slice"),
  });
});

test("workload checks: a port without a declared protocol is a warning", () => {
  const { snapshot } = agentFacts();
  const workloads = (snapshot?.workloads ?? []).map((workload) => ({
    ...workload,
    ports: workload.ports.map((port) => ({ ...port, protocol: "auto" as const })),
  }));
  const agent = agentFacts({ snapshot: snapshot && { ...snapshot, workloads } });
  expect(only(healthyFacts({ agent: { ok: true, value: agent } }))).toMatchObject({
    group: "workloads",
    check: "protocol",
    level: "warning",
    message: expect.stringContaining("port 9080 of default/reviews-v1 has no protocol"),
    hint: expect.stringContaining("`protocol: HTTP`"),
  });
});

test("without root, a check that cannot run is a warning, not an error", () => {
  const facts = bareFacts({
    isRoot: false,
    firewall: { ok: false, error: AS_ROOT },
    dryRun: { ok: false, error: AS_ROOT },
  });
  expect(countsOf(findingsOf(facts))).toMatchObject({ error: 0, warning: 4 });
  const held = listening(15_001, { pids: [] });
  const unknown = healthyFacts({
    isRoot: false,
    agent: { ok: false, error: AS_ROOT },
    sockets: [held],
  });
  expect(problems(unknown).find(({ check }) => check === "holder")?.level).toBe("warning");
});

test("a rule that allows local health checks is suggested where policies deny them", () => {
  const { snapshot } = agentFacts();
  const findingsFor = (principal: string): readonly Finding[] => {
    const rules = [{ from: [{ principals: [principal] }], to: [], when: [] }];
    const authorization = { deny: [], allow: [{ policy: "default/web", rules }] };
    const workloads = (snapshot?.workloads ?? []).map((one) => ({ ...one, authorization }));
    const facts = withAgent({ snapshot: snapshot && { ...snapshot, workloads } });
    return findingsOf(facts).filter(({ check }) => check === "own-programs");
  };
  const [found] = findingsFor("mesh.test/ns/default/sa/client");
  expect(found?.level).toBe("ok");
  expect(found?.hint).toContain("AuthorizationPolicy default/web");
  const rule = JSON.parse(/\{.*\}$/.exec(found?.hint ?? "")?.[0] ?? "");
  const [principal] = rule.from[0].source.principals;
  expect(principal).toBe("mesh.test/ns/ironmesh-system/sa/host.vm1");
  expect(rule.to).toEqual([{ operation: { ports: ["9080"] } }]);
  expect(findingsFor(principal)).toEqual([]);
});

test("client checks: units that cannot reach the agent, and connections made as root", () => {
  const process = { pid: 7, uid: 33, name: "poller", args: [] };
  const call = { address: "240.240.0.1", port: 80, process, slices: ["web.slice"] };
  const withCallers = (callers: Partial<Facts["callers"]>) =>
    healthyFacts({ callers: { ...healthy.callers, ...callers } });
  expect(only(withCallers({ confined: ["pay.service"] })).hint).toStartWith(
    "systemctl set-property pay.service IPAddressAllow=",
  );
  expect(only(withCallers({ rootCalls: [call] })).message).toContain("poller (pid 7)");
  expect(problems(withCallers({ rootCalls: [{ ...call, address: "192.0.2.1" }] }))).toEqual([]);
  const { snapshot } = agentFacts();
  const selector = { is: "slice", slice: "web.slice" } as const;
  const workloads = (snapshot?.workloads ?? []).map((one) => ({ ...one, selector }));
  const { agent } = withAgent({ snapshot: snapshot && { ...snapshot, workloads } });
  expect(problems({ ...withCallers({ rootCalls: [call] }), agent })).toEqual([]);
});

test("cross-network gateways are listed, and unresponsive ones are reported", () => {
  const gateway = (address: string, isReachable: boolean) => ({
    address,
    port: 15_443,
    isReachable,
  });
  const findingsFor = (...gateways: readonly ReturnType<typeof gateway>[]) =>
    findingsOf(healthyFacts({ gateways }))
      .filter(({ group }) => group === "networks")
      .map(({ check, level, message: found }) => [check, level, found]);
  const [open, silent] = [gateway("203.0.113.1", true), gateway("203.0.113.2", false)];
  expect(findingsFor()).toEqual([]);
  expect(findingsFor(open, silent)).toEqual([
    ["gateways", "ok", "other networks are reached through 203.0.113.1 port 15443"],
    ["silent", "warning", "gateways that do not respond: 203.0.113.2 port 15443"],
  ]);
  expect(findingsFor(silent)).toEqual([
    ["gateways", "error", "no gateway of another network answers: 203.0.113.2 port 15443"],
  ]);
  const ofPartner = { ...silent, partner: "acme" };
  expect(findingsFor(ofPartner)).toEqual([
    ["partner", "warning", "the partner acme does not respond at 203.0.113.2 port 15443"],
  ]);
});
