// Tests restoring the conntrack entries of open connections after conntrack lost them.
import { expect, test } from "bun:test";
import type { Runner } from "#agent/os/process/exec.ts";
import type { RedirectedCall } from "#agent/os/tcp/original-destinations.ts";
import {
  findUntracked,
  restoreConntrackEntries,
  type UntrackedConnections,
} from "./conntrack-restore.ts";
import { readSockets } from "./sockets.ts";

const AGENT = 990;
const plan = {
  guard: {
    agentUid: AGENT,
    tcpPorts: [8080],
    openPorts: [],
    portConflicts: [["127.0.0.2", 8080]],
    udpPorts: [],
    defaultDeny: { tcp: [], udp: [], listeners: [] },
    hasUdp: false,
    vip4: "240.240.0.0/16",
    vip6: "2001:2::/48",
    containerPort: 15_007,
    dnsPort: 15_053,
    broadcastPorts: [],
    strictUdpPorts: [],
    unpublishedUdpPorts: [],
    keepsForeignMarks: false,
    tproxyPorts: [],
    containerBridges: [],
    hasBridges: false,
    listenerPorts: [
      [15_001, 15_001],
      [14_481, 14_994],
    ],
  },
  endpoints: [
    ["10.0.0.2", 5432],
    ["10.0.0.3", 5432],
    ["10.0.0.4", 5432],
  ],
} as const;
const line = (local: string, peer: string, uid: number): string =>
  `ESTAB 0 0 ${local} ${peer} uid:${uid} ino:7 sk:1 <->`;
const own = ["10.0.0.1", "127.0.0.1"];
const find = (calls: readonly RedirectedCall[], ...lines: readonly string[]) =>
  findUntracked({ sockets: readSockets(lines.join("\n")), calls, isWhole: true, own }, plan);
/**
 * Treats the connections as those of a process being replaced, so no thread of this process has
 * them.
 */
const of = (...lines: readonly string[]) => {
  const { found, lost } = find([], ...lines);
  expect(lost).toEqual([]);
  return found.map(({ from, to, redirectedTo }) => ({ from, to, redirectedTo }));
};
/** A redirected connection of a caller at 10.0.0.1. */
const call = (port: number, at: number, to: string): RedirectedCall => ({
  from: { address: "10.0.0.1", port },
  at: { address: "127.0.0.1", port: at },
  to: { address: to, port: 5432 },
});
const briefly = ({ found, lost }: UntrackedConnections) => ({
  found: found.map(({ from, to, redirectedTo, seenFrom }) =>
    [from.port, to.address, redirectedTo?.port, seenFrom?.port].join(" "),
  ),
  lost: lost.map(({ from, to }) => `${from.port} ${to.address}`),
});

test("a program's connection is matched by the agent's end, also for IPv6 sockets", () => {
  expect(
    of(
      line("10.0.0.1:40000", "240.240.0.7:80", 1000),
      line("127.0.0.1:14481", "10.0.0.1:40000", AGENT),
      line("[::ffff:10.0.0.1]:40001", "[::ffff:10.0.0.2]:5432", 1000),
      line("127.0.0.1:15001", "10.0.0.1:40001", AGENT),
      line("[fd00::1]:40002", "[fd00::2]:80", 1000),
      line("[::1]:14482", "[fd00::1]:40002", AGENT),
    ).map(({ from, to, redirectedTo }) => [from, to, redirectedTo].map((end) => end?.port)),
  ).toEqual([
    [40_000, 80, 14_481],
    [40_001, 5432, 15_001],
    [40_002, 80, 14_482],
  ]);
});

test("connections to guarded destinations without an end at the agent are lost, and others are ignored", () => {
  const lines = [
    line("10.0.0.1:50000", "10.0.0.2:5432", 1000),
    line("127.0.0.1:50001", "127.0.0.1:8080", 1000),
    line("10.0.0.1:50002", "10.0.0.2:22", 1000),
    line("10.0.0.1:50003", "10.0.0.2:5432", AGENT),
    line("10.0.0.1:50004", "10.0.0.9:8080", 1000),
    line("10.0.0.1:50005", "240.240.0.7:80", 1000),
    line("[fd00::1]:50006", "[2001:2::7]:80", 1000),
    line("10.0.0.1:8080", "240.240.255.254:50008", 1000),
    line("127.0.0.1:50007", "127.0.0.2:8080", 1000),
  ];
  expect(briefly(find([], ...lines))).toEqual({
    found: [],
    lost: ["50000 10.0.0.2", "50001 127.0.0.1", "50005 240.240.0.7", "50006 2001:2::7"],
  });
});

test("a connection that is still connecting is left alone", () => {
  const connecting = line("10.0.0.1:40000", "10.0.0.2:5432", 1000).replace("ESTAB", "SYN-SENT");
  const stray = line("127.0.0.1:14481", "10.0.0.1:61234", AGENT);
  for (const lines of [[connecting], [connecting, stray]])
    expect(briefly(find([], ...lines))).toEqual({ found: [], lost: [] });
});

test("connections from one port are distinguished by destination, even if the redirect changed their port", () => {
  const lines = [
    line("10.0.0.1:40000", "10.0.0.2:5432", 1000),
    line("10.0.0.1:40000", "10.0.0.3:5432", 1000),
    line("10.0.0.1:40000", "10.0.0.4:5432", 1001),
    line("10.0.0.1:40000", "192.0.2.1:443", 1002),
    line("127.0.0.1:14481", "10.0.0.1:40000", AGENT),
    line("127.0.0.1:14481", "10.0.0.1:61234", AGENT),
    line("127.0.0.1:14482", "10.0.0.1:40000", AGENT),
  ];
  const calls = [
    call(61_234, 14_481, "10.0.0.3"),
    call(40_000, 14_482, "10.0.0.4"),
    call(40_000, 14_481, "10.0.0.2"),
    call(50_000, 14_481, "10.0.0.2"), // This connection has ended.
  ];
  expect(briefly(find(calls, ...lines))).toEqual({
    found: ["40000 10.0.0.2 14481 ", "40000 10.0.0.3 14481 61234", "40000 10.0.0.4 14482 "],
    lost: [],
  });
  // Without the threads' lists their destinations are unknown.
  expect(briefly(find([], ...lines))).toEqual({
    found: [],
    lost: ["40000 10.0.0.2", "40000 10.0.0.3", "40000 10.0.0.4"],
  });
});

test("connections of a thread that has not replied are neither reset nor allowed to bypass the agent", () => {
  const listed = [
    line("10.0.0.1:40000", "10.0.0.2:5432", 1000),
    line("10.0.0.1:40000", "10.0.0.3:5432", 1000),
    line("10.0.0.1:40002", "10.0.0.4:5432", 1000),
    line("127.0.0.1:14481", "10.0.0.1:40000", AGENT),
    line("127.0.0.1:14481", "10.0.0.1:61234", AGENT),
  ].join("\n");
  const calls = [call(40_000, 14_481, "10.0.0.2")];
  expect(
    briefly(findUntracked({ sockets: readSockets(listed), calls, isWhole: false, own }, plan)),
  ).toEqual({
    found: ["40000 10.0.0.2 14481 "],
    lost: [],
  });
});

test("a connection whose port the redirect changed is restored only if a thread knows its destination", () => {
  const client = line("10.0.0.1:40000", "10.0.0.3:5432", 1000);
  const end = line("127.0.0.1:14481", "10.0.0.1:61234", AGENT);
  expect(briefly(find([call(61_234, 14_481, "10.0.0.3")], client, end))).toEqual({
    found: ["40000 10.0.0.3 14481 61234"],
    lost: [],
  });
  expect(briefly(find([], client, end))).toEqual({ found: [], lost: ["40000 10.0.0.3"] });
});

test("two connections with changed ports to one destination are ambiguous, and count as lost", () => {
  const listed = [
    line("10.0.0.1:40000", "10.0.0.3:5432", 1000),
    line("10.0.0.1:40002", "10.0.0.3:5432", 1000),
    line("10.0.0.1:40004", "10.0.0.3:5432", 1000),
    ...[61_234, 61_235, 40_004].map((port) => line("127.0.0.1:14481", `10.0.0.1:${port}`, AGENT)),
  ];
  const calls = [61_234, 61_235, 40_004].map((port) => call(port, 14_481, "10.0.0.3"));
  expect(briefly(find(calls, ...listed))).toEqual({
    found: ["40004 10.0.0.3 14481 "],
    lost: ["40000 10.0.0.3", "40002 10.0.0.3"],
  });
});

test("a connection that the agent has not yet accepted is restored, though old kernels show no owner", () => {
  const client = line("10.0.0.1:40000", "10.0.0.2:5432", 1000);
  const waiting = "ESTAB 5 0 127.0.0.1:14481 10.0.0.1:40000 ino:0 sk:2 <->";
  expect(briefly(find([], client, waiting))).toEqual({
    found: ["40000 10.0.0.2 14481 "],
    lost: [],
  });
});

test("another user's ownerless sockets cannot pass for the agent's end", () => {
  const client = line("10.0.0.1:40000", "10.0.0.2:5432", 1000);
  for (const end of ["SYN-RECV 0 0 127.0.0.1:14481", "ESTAB 0 0 127.0.0.9:14481"])
    expect(find([], client, `${end} 10.0.0.1:40000 ino:0 sk:2`).found).toEqual([]);
});

test("a lost connection is reset, unless it is listed as older, tracked or closed", async () => {
  const [unlisted, listed, tracked, closed = ""] = [40_000, 40_001, 40_002, 40_003].map((port) =>
    line(`10.0.0.1:${port}`, "10.0.0.2:5432", 1000),
  );
  const sockets = [
    unlisted,
    listed,
    tracked,
    closed.replace("ESTAB", "LAST-ACK").replace("ino:7", "ino:0"),
  ];
  const set =
    "table inet ironmesh_guard {\n\tset older_ip {\n\t\telements = { 10.0.0.1 . 10.0.0.2 . 40001 . 5432 }\n\t}\n}\n";
  const resets: (string | undefined)[] = [];
  const run = async (argv: readonly string[]) => {
    if (argv.includes("-HKtn")) resets.push(argv.at(-1));
    return { code: 0, stdout: argv[0] === "nft" ? set : sockets.join("\n"), stderr: "" };
  };
  const done = await restoreConntrackEntries(
    { lookup: ({ from }) => (from.port === 40_002 ? "direct" : "none"), restore: () => "created" },
    plan,
    { own, redirected: async () => ({ calls: [], isWhole: true }) },
    { run } as unknown as Runner,
  );
  expect(done).toEqual({ ok: true, value: { redirected: 0, cut: 1 } });
  expect(resets).toEqual(["( ( src 10.0.0.1:40000 and dst 10.0.0.2:5432 ) )"]);
});

test("a client is reset if the agent's end vanished while its entry was being restored", async () => {
  const line = (state: string, local: string, peer: string, uid: number): string =>
    `${state} 0 0 ${local} ${peer} uid:${uid} ino:7`;
  const client = (port: number, state = "ESTAB") =>
    line(state, `10.0.0.1:${port}`, "10.0.0.2:5432", 1_000);
  const agent = (port: number) =>
    line("ESTAB", "127.0.0.1:15001", `10.0.0.1:${port}`, plan.guard.agentUid);
  const listings = [
    [40_000, 40_001, 40_002].flatMap((port) => [client(port), agent(port)]),
    [client(40_000), client(40_001), agent(40_001), client(40_002, "CLOSE-WAIT")],
  ];
  const resets: unknown[] = [];
  const run = async (argv: readonly string[]) => {
    if (argv.includes("-HKtn")) resets.push(argv.at(-1));
    return { code: 0, stdout: listings.shift()?.join("\n") ?? "", stderr: "" };
  };
  const done = await restoreConntrackEntries(
    { lookup: () => "none", restore: () => "created" },
    plan,
    { own, redirected: async () => ({ calls: [], isWhole: true }) },
    { run } as unknown as Runner,
  );
  expect(done).toEqual({ ok: true, value: { redirected: 3, cut: 1 } });
  expect(resets).toEqual(["( ( src 10.0.0.1:40000 and dst 10.0.0.2:5432 ) )"]);
});
