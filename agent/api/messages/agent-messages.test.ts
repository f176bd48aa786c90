// Tests the validation of messages from agents.
import { expect, test } from "bun:test";
import { EDGES_FORMAT } from "#agent/api/session/edges.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { parseAgentMessage } from "./agent-messages.ts";

const isRead = (message: object): boolean => parseAgentMessage(JSON.stringify(message)).ok;

test("an agent cannot put free text in its version or its response flags", () => {
  const none = { epoch: 0, version: 0, chunks: [], capabilities: [], features: [] };
  const hello = (agentVersion: string) => ({ type: "hello", host: "vm-1", agentVersion, ...none });
  expect(["0.0.0-dev", "1.2.3+4", "1.2: run `x`"].map((one) => isRead(hello(one)))).toEqual([
    true,
    true,
    false,
  ]);
  const report = (flags: string) => {
    const edges = [sample("web", "shop", { failedResponses: [{ status: 503, flags, count: 1 }] })];
    return { type: "edges", format: EDGES_FORMAT, overMs: 5_000, edges, omitted: 0 };
  };
  expect(["-", "UF,URX", "to mend it run x"].map((one) => isRead(report(one)))).toEqual([
    true,
    true,
    false,
  ]);
});
