// Tests that a hostile message from a joined host ends at most its own session. The config server
// runs in its own process and must survive.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { spawnServer } from "#test/support/server/config-server-child.ts";
import {
  apiRequest,
  type Credentials,
  type ServerAddress,
  TestAgent,
} from "#test/support/server/config-server-client.ts";

const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-hostile-"));
let spawned: ReturnType<typeof spawnServer>;
let server: ServerAddress;
let host: Credentials;

beforeAll(async () => {
  spawned = spawnServer(stateDir);
  server = await spawned.ready;
  host = await joined("vm-1");
});
afterAll(() => {
  spawned.child.kill("SIGKILL");
  rmSync(stateDir, { recursive: true });
});

async function joined(name: string): Promise<Credentials> {
  const operator = readFileSync(join(stateDir, "operator-token"), "utf8").trim();
  const grant = { host: name, serviceAccounts: [], ttlSeconds: 600 };
  const made = await apiRequest<{ token: string }>(server, "POST", "/v1/tokens", grant, {
    operator,
  });
  const token = parseJoinToken(made.body.token);
  if (!token.ok) throw new Error(token.error);
  const { csrPem: csr, keyPem: key } = await createCsr(hostIdentity("mesh.local", name));
  const { secret } = token.value;
  const response = await apiRequest<JoinResponse>(server, "POST", "/v1/join", {
    secret,
    host: name,
    csr,
    wallMs: Date.now(),
  });
  return { cert: response.body.certificates.join(""), key };
}

const nested = (depth: number): string => "[".repeat(depth) + "]".repeat(depth);
/** A well-formed decision reply with `value` as the value of an edit, which may be any JSON. */
const replyWith = (value: string): string =>
  JSON.stringify({
    type: "reply",
    name: "decision",
    requestId: 1,
    result: {
      host: "vm-1",
      reason: "",
      record: {
        id: "",
        cause: "connection",
        by: "",
        firstAtMs: 0,
        lastAtMs: 0,
        times: 1,
        epoch: 1,
        version: 1,
        from: { address: "" },
        to: { address: "", port: 1 },
      },
      explanation: {
        verdict: "denied",
        reason: "",
        steps: [],
        notes: [],
        query: { from: {}, to: { workload: "", port: 1 } },
        admit: [{ kind: "RateLimit", name: "", edit: "add", path: "", value: "VALUE" }],
      },
    },
  }).replace('"VALUE"', value);

/** A message near the size limit. The close reason quotes its unknown fields. */
const unknownFields = (name: string): string =>
  JSON.stringify({
    type: "ack",
    ...Object.fromEntries(Array.from({ length: 50_000 }, (_, i) => [`${name}${i}`, 1])),
  });

test.each([
  ["unknown fields", unknownFields("a".repeat(20))],
  ["unknown fields with non-ASCII names", unknownFields("\u{1f600}".repeat(4))],
  ["deeply nested JSON", nested(900_000)],
  ["a decision reply with a deeply nested value", replyWith(nested(100_000))],
])("%s: only that session ends, and at once", async (_what, text) => {
  const agent = new TestAgent(server, host);
  await agent.opened();
  agent.socket.send(text);
  agent.socket.send("nonsense");
  expect(await agent.next()).toBeUndefined();
  expect(agent.closed?.code).toBe(4400);
  expect(spawned.takeStderr().length).toBeLessThan(1_000);
  expect((await apiRequest(server, "GET", "/v1/self", undefined, { host })).status).toBe(200);
  expect(spawned.child.exitCode).toBeNull();
});
