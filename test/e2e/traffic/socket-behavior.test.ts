// Compares what TCP programs observe with and without the mesh (ADR 136). The cases are in
// test/e2e/programs/socket-cases.py. docs/reference/socket-behavior.md lists the differences.
// OUTAGE_SECONDS=120 sets a longer outage than the default of 40.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { ADDRESS, ADDRESS6, canRun } from "#test/support/hosts/hosts.ts";

const can = await canRun("socket behavior");
const PROGRAM = new URL("../programs/socket-cases.py", import.meta.url).pathname;

/** The results without a mesh. A suffix names the port's protocol, which is otherwise TCP. */
const BARE = {
  refused_after_close: "ECONNREFUSED",
  socat_twice: "[200000, 200000]",
  accepts: "1 EOF",
  full_backlog: "xxxxxx",
  defer_accept: "x",
  fast_open: "x",
  addresses: "True",
  source_port: "True",
  privileged_port: "[False, True, False, True, False]",
  dscp: "32",
  ttl: "255",
  max_segment: "True",
  small_segments: "True",
  client_on_device: "x",
  listener_on_device: "x",
  urgent: "! abcd",
  urgent_after_bulk: "3000000 !cd",
  urgent_first: "!cd",
  "urgent_first:detected": "!cd",
  urgent_twice: "12cd",
  "urgent_in_body:HTTP": "HTTP/1.1 200",
  local_options: "abcdabcd",
  unacknowledged: "True",
  half_close: "4 EOF",
  half_close_at_once: "4 EOF",
  "half_close_at_once:detected": "4 EOF",
  abort: "5 ECONNRESET",
  abort_after_acknowledgement: "3000000 ECONNRESET",
  close_with_unread: "0 ECONNRESET",
  write_after_close: "EPIPE",
  reset_after_end: "12000 EOF",
  shared_source_port: "x",
  "shared_source_port:TCP": "x",
  late_response: "4 EOF",
  late_request: "4 EOF",
  connect_in_outage: "1 EOF",
  "outage_in_head:HTTP": "HTTP/1.1 200",
  "outage_in_body:HTTP": "HTTP/1.1 200",
  "pause_in_head:HTTP": "HTTP/1.1 200",
};
/** The run under Deno omits the cases that wait for a timeout. */
const SELECTED = Object.entries(BARE).filter(
  ([name]) =>
    process.env["IRONMESH_TEST_RUNTIME"] !== "deno" || !/^late_|outage|^pause_/.test(name),
);
const CASES = SELECTED.map(([name]) => name);

/** These describe one TCP connection, and the agent has one to each side. */
const PROXIED = { dscp: "0", ttl: "64", max_segment: "False", unacknowledged: "False" };
const OUTBOUND = { ...PROXIED, source_port: "False" };

const PATHS = [
  { name: "an undeclared port", from: "a", to: "c", differences: {} },
  { name: "a member", from: "a", to: "b", differences: OUTBOUND },
  { name: "a client on the same host", from: "b", to: "b", differences: OUTBOUND },
  { name: "a client without an agent", from: "c", to: "b", differences: PROXIED },
  {
    name: "an IPv6 client without an agent",
    from: "c",
    to: "b",
    differences: PROXIED,
    isIpv6: true,
  },
  { name: "a client of a ServiceEntry", from: "a", to: "c", differences: OUTBOUND },
] as const;

const firstPortOf = (path: number): number => 10_000 + 100 * path;
const portsOf = (path: number) =>
  CASES.map((name, i) => {
    const [, protocol = "TCP"] = name.split(":");
    return { port: firstPortOf(path) + i, ...(protocol === "detected" ? {} : { protocol }) };
  });

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: sockets }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { user: root }
  services: ${JSON.stringify([1, 2, 3, 4].map((path) => ({ name: `path${path}`, ports: portsOf(path) })))}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: sockets }
spec:
  hosts: [sockets.example.com]
  addresses: [${ADDRESS.c}]
  resolution: STATIC
  endpoints: [{ address: ${ADDRESS.c} }]
  ports: ${JSON.stringify(portsOf(5).map(({ port, ...rest }) => ({ number: port, name: `p${port}`, ...rest })))}`;

let mesh: Mesh;
let runs: ReturnType<Mesh["hosts"]["run"]>[];

beforeAll(async () => {
  if (!can) return;
  // The agent on b uses io_uring.
  mesh = await Mesh.up({ agentArgsOnA: ["--io", "epoll"] });
  await mesh.apply(RESOURCES);
  // All paths run at the same time, because they mostly wait.
  runs = PATHS.map((path, i) => {
    const namespaces = [path.from, path.to].map((host) => mesh.hosts.namespaceOf(host));
    const address = ("isIpv6" in path ? ADDRESS6 : ADDRESS)[path.to];
    const command = ["python3", PROGRAM, ...namespaces, address, `${firstPortOf(i)}`, ...CASES];
    return mesh.hosts.run("c", command, { uid: 0 }, 400_000);
  });
});
afterAll(() => mesh?.down());

describe.skipIf(!can)("TCP sockets behave as without a mesh, except as documented", () => {
  for (const [i, { name, differences }] of PATHS.entries())
    test(`for ${name}`, async () => {
      const run = await runs[i];
      expect(run?.stderr).toBe("");
      expect(JSON.parse(run?.stdout ?? "")).toEqual({
        ...Object.fromEntries(SELECTED),
        ...differences,
      });
    });
});
