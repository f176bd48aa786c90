// Tests the flight recorder of failed and denied requests.
import { expect, test } from "bun:test";
import type { FailedCall } from "#agent/api/messages/failed-call.ts";
import { edgeKeyOf, type RecordingQuery } from "#agent/api/session/recordings.ts";
import { recordedCall } from "#agent/contracts/logs/logged-call.ts";
import { UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { Hop, OK, respondEach } from "#test/support/http/one-hop.ts";
import { CLIENT_ID, type Host, serverWorkload } from "#test/support/mesh/mesh-fixture.ts";
import { CALLS_PER_RING, FlightRecorder, RINGS_MAX, SAMPLE_EVERY_MS } from "./flight-recorder.ts";

const RECALL: RecordingQuery = { kind: "failures", edge: "", withinMs: 60_000, linesMax: 100 };
const response = (status: number, more = ""): string =>
  `HTTP/1.1 ${status} X\r\n${more}content-length: 0\r\n\r\n`;
const get = (target: string, more = ""): string =>
  `GET ${target} HTTP/1.1\r\nhost: server\r\n${more}\r\n`;

/**
 * Returns a reader of everything that the host records from now on, under the keys that the server
 * would query.
 */
function recorded(host: Host): () => FailedCall[] {
  const { recorder, decisions } = host;
  const keys = new Set<string>();
  const keep = recorder.record.bind(recorder);
  recorder.record = (call) => {
    const { reporter, source, destination, service } = call.traffic;
    const own = reporter === "source" ? source : destination;
    keys.add(edgeKeyOf(reporter, own, source.principal, service.host));
    keep(call);
  };
  return () =>
    [...keys]
      .flatMap((edge) => recorder.recall({ ...RECALL, edge }, decisions))
      .map((line) => JSON.parse(line));
}

test.each(["off", "on"] as const)(
  "with the access log %s, both ends keep a failed request without its secrets",
  (accessLog) => {
    const hop = new Hop(respondEach(response(500)), { way: "mesh", accessLog });
    const ends = [recorded(hop.mesh.client), recorded(hop.mesh.server)];
    const secrets = "authorization: Bearer SECRET\r\ncookie: SECRET\r\ncontent-length: 22\r\n";
    hop.send(`POST /pay;sid=SECRET?key=SECRET HTTP/1.1\r\nhost: server\r\n${secrets}\r\n`);
    hop.send("\r\nx-request-id: SECRET");
    const calls = ends.flatMap((read) => read());
    const call = { method: "POST", path: "/pay", status: 500, requestId: calls[0]?.requestId };
    expect(calls).toMatchObject([call, call]);
    expect(call.requestId).toHaveLength(36);
    expect(JSON.stringify(calls)).not.toContain("SECRET");
  },
);

test("a successful request never reaches the recorder", () => {
  const hop = new Hop(respondEach(OK), { way: "mesh" });
  for (const { recorder } of [hop.mesh.client, hop.mesh.server])
    recorder.record = () => expect.unreachable();
  expect(hop.send(get("/a")).send(get("/b")).statuses).toEqual([200, 200]);
});

test("a request that reaches no endpoint, or whose app hangs up, has its path and its flag", () => {
  const hop = new Hop();
  const read = recorded(hop.mesh.client);
  hop.send("POST /cut HTTP/1.1\r\nhost: server\r\ncontent-length: 0\r\n\r\n");
  hop.apps[0]?.stream?.reset();
  hop.pass().mesh.swapClient({ endpoints: [], clusters: [] });
  hop.send(get("/nowhere?x"));
  expect(read().map(({ path, status }) => `${path} ${status}`)).toEqual(
    expect.arrayContaining(["/cut 503", "/nowhere 503"]),
  );
  expect(read().map(({ flags }) => flags)).toContain("UC");
});

test("a request that is too large for a retry is kept without a path, and its body is not read as one", () => {
  const hop = new Hop(undefined, { config: { replayBytesMax: 200 } });
  const read = recorded(hop.mesh.client);
  hop.send("POST /big HTTP/1.1\r\nhost: server\r\ncontent-length: 1100\r\n\r\n");
  hop.send("GET /SECRET".repeat(100)).respond(response(500));
  expect(read().map(({ status, path }) => [status, path])).toEqual([[500, undefined]]);
});

test("gRPC counts by its own status, and an app's 404 is left out, as in the graph", () => {
  const grpc = "content-type: application/grpc\r\n";
  const hop = new Hop();
  const read = recorded(hop.mesh.client);
  hop.send(get("/missing")).respond(response(404));
  for (const status of [5, 13])
    hop
      .send(`POST /s/${status} HTTP/1.1\r\nhost: server\r\n${grpc}content-length: 0\r\n\r\n`)
      .respond(response(200, `${grpc}grpc-status: ${status}\r\n`));
  expect(read()).toMatchObject([{ path: "/s/13", status: 200, grpcStatus: "13" }]);
});

test.each(["http", "tcp"] as const)("a denial of %s is recorded with its decision", (protocol) => {
  const hop = new Hop(respondEach(OK), { way: "mesh", protocol });
  const read = recorded(hop.mesh.server);
  const ports = serverWorkload().ports.map((port) => ({ ...port, protocol }));
  const authorization = { deny: [], allow: [{ policy: "default/nobody", rules: [] }] };
  hop.mesh.swapServer({ workloads: [serverWorkload({ ports, authorization })] });
  hop.send(get("/admin;SECRET?SECRET"));
  const decision = { by: "default/nobody", from: { identity: CLIENT_ID } };
  const named = protocol === "http" ? { path: "/admin", status: 403 } : { status: 0 };
  expect(read()).toMatchObject([{ protocol, decision, ...named }]);
  const { recorder, decisions } = hop.mesh.server;
  const refusals = recorder.recall({ ...RECALL, kind: "refusals" }, decisions);
  expect(refusals.map((line) => JSON.parse(line))).toMatchObject([decision]);
  expect(JSON.stringify([refusals, read()])).not.toContain("SECRET");
  hop.pass(RECALL.withinMs);
  expect([read(), recorder.recall({ ...RECALL, kind: "refusals" }, decisions)]).toEqual([[], []]);
});

test("memory is bounded, and a noisy edge or its rejections evict no other failures", () => {
  const clock = new VirtualClock();
  const recorder = new FlightRecorder(clock);
  const fail = (host: string, status: number, path = "/"): void => {
    const ends = { source: UNKNOWN_PARTY, destination: UNKNOWN_PARTY };
    const traffic = { ...ends, reporter: "source", service: { host }, security: "none" } as const;
    const record = { path, response_code: status, response_flags: "-", duration: 1 };
    recorder.record(recordedCall(traffic, true, record));
  };
  const read = (host: string): FailedCall[] => {
    const edge = edgeKeyOf("source", UNKNOWN_PARTY, "unknown", host);
    const lines = recorder.recall({ ...RECALL, edge }, { find: () => undefined, recent: () => [] });
    return lines.map((line) => JSON.parse(line));
  };
  fail("quiet", 500, `/${"x".repeat(60_000)}`);
  fail("loud", 500);
  for (let i = 0; i < 100; i++) fail("loud", 429, "/burst");
  clock.pass(SAMPLE_EVERY_MS);
  fail("loud", 429, "/later");
  expect(read("quiet")[0]?.path).toMatch(/^\/x{252}\.\.\.$/);
  expect(read("loud")).toHaveLength(1 + CALLS_PER_RING);
  expect(read("loud").slice(0, 2)).toMatchObject([{ status: 500 }, { path: "/later" }]);
  for (let i = 0; i < RINGS_MAX - 2; i++) fail(`other-${i}`, 500);
  expect([read("quiet").length, read("loud").length]).toEqual([0, 1 + CALLS_PER_RING]);
});
