// Tests finding and resetting connections that reach an app without passing the agent.
import { expect, test } from "bun:test";
import type { Runner } from "#agent/os/process/exec.ts";
import { findBypasses, resetBypasses } from "./bypasses.ts";

const AGENT = 54_242;
const SS = `
ESTAB  0 0          127.0.0.1:54014      127.0.0.1:9080  ino:1 sk:1 <->
ESTAB  0 0         127.0.0.6:54016      127.0.0.1:9080  uid:54242 ino:2 sk:2 <->
LISTEN 0 5                  *:9080              *:*     ino:3 sk:3 v6only:0 <->
ESTAB  0 0 [::ffff:127.0.0.1]:9080  [::ffff:127.0.0.1]:54014 ino:4 sk:4 <->
ESTAB  0 0 [::ffff:127.0.0.1]:9080  [::ffff:127.0.0.6]:54016 uid:7 ino:5 sk:5 <->
ESTAB  0 0  [::ffff:10.9.0.1]:9080   [::ffff:10.9.0.2]:58008 ino:6 sk:6 <->
ESTAB  0 0   [fe80::1%eth0]:9080            [fe80::2]:55732 ino:7 sk:7 <->
TIME-WAIT 0 0    10.9.0.1:9080            10.9.0.3:55732
ESTAB  0 0       10.9.0.1:50051           10.9.0.3:443 uid:7 ino:8 sk:8 <->
`;

test("existing direct connections are found, but not the agent's or this host's outgoing ones", () => {
  expect(findBypasses(SS, { ports: [9080, 50051] }, AGENT)).toEqual([
    { app: "[::ffff:127.0.0.1]:9080", caller: "[::ffff:127.0.0.1]:54014" },
    { app: "[::ffff:10.9.0.1]:9080", caller: "[::ffff:10.9.0.2]:58008" },
    { app: "[fe80::1]:9080", caller: "[fe80::2]:55732" },
  ]);
  const taken = ["127.0.0.1 9080", "fe80::1 9080"];
  expect(findBypasses(SS, { ports: [9080], portConflicts: taken }, AGENT)).toEqual([
    { app: "[::ffff:10.9.0.1]:9080", caller: "[::ffff:10.9.0.2]:58008" },
  ]);
  expect(findBypasses("", { ports: [9080] }, AGENT)).toEqual([]);
});

const LISTENER = "LISTEN 0 5 *:9080 *:* uid:7 ino:3";
const appEnd = (port: number, state = "ESTAB"): string =>
  `${state} 0 0 [::ffff:10.9.0.1]:9080 [::ffff:10.9.0.2]:${port} uid:7 ino:4`;
const agentEnd = (port: number): string =>
  `ESTAB 0 0 10.9.0.2:${port} 10.9.0.1:9080 uid:${AGENT} ino:5`;

test("a connection that the agent has closed is not a bypass, although its end has no owner", () => {
  const closed = "FIN-WAIT-1 0 900 10.9.0.2:1001 10.9.0.1:9080 timer:(persist,1sec,0) ino:0 sk:9";
  const halfClosed = "FIN-WAIT-2 0 0 10.9.0.2:1002 10.9.0.1:9080 uid:8 ino:6 sk:a";
  const listed = [LISTENER, closed, halfClosed, appEnd(1001), appEnd(1002, "CLOSE-WAIT")];
  expect(findBypasses(listed.join("\n"), { ports: [9080] }, AGENT)).toEqual([
    { app: "[::ffff:10.9.0.1]:9080", caller: "[::ffff:10.9.0.2]:1002" },
  ]);
});

test("connections that the agent opens while ss reads are neither reset nor reported", async () => {
  // Each list misses the agent's end of its newest connection. Port 2000 is a real bypass.
  const lists = [
    [appEnd(2000), appEnd(1001)],
    [appEnd(2000), agentEnd(1001), appEnd(1001), appEnd(1002)],
    [appEnd(1003)],
  ];
  const resets: string[] = [];
  const run: Runner["run"] = async ([, flags, ...filter]) => {
    if (flags === "-HKtn") resets.push(filter.at(-1) ?? "");
    const lines = flags === "-HKtn" ? [] : [LISTENER, ...(lists.shift() ?? [])];
    return { code: 0, stdout: lines.join("\n"), stderr: "" };
  };
  const done = await resetBypasses({ ports: [9080] }, AGENT, { run } as Runner);
  expect(resets).toEqual(["( ( src [::ffff:10.9.0.1]:9080 and dst [::ffff:10.9.0.2]:2000 ) )"]);
  expect(done).toEqual({ ok: true, value: { cut: 1, left: [] } });
});
