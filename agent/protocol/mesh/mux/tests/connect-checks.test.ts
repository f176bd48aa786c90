// Tests that a connect check and the TCP stream that follows it share a session and a round trip.
import { expect, test } from "bun:test";
import type { MeshTarget } from "#agent/base/net/net.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { CONFIG, connectTcp, streamWorld, TARGET } from "#test/support/network/mux-pair.ts";

type World = ReturnType<typeof streamWorld>;

const TCP: MeshTarget = { ...TARGET, alpn: CONFIG.alpns.tcp, isOnlyEndpoint: true };
const CHECK: MeshTarget = { ...TARGET, alpn: CONFIG.alpns.connectCheck };
const SHARED_CHECK: MeshTarget = { ...CHECK, needsOpenSession: true };

/** Returns at the moment of the reply, or of the failure. */
function check(w: World, target: MeshTarget): TextEnd {
  w.serve((stream) => {
    new TextEnd().attach(stream).send("0");
    stream.reset();
  });
  const end = new TextEnd();
  w.client.dial(target, end);
  w.clock.until(() => end.closed !== undefined);
  return end;
}

/** An open TCP session, on which a check has just been replied to. */
function checkedWorld() {
  const w = streamWorld(1, false);
  connectTcp(w);
  w.clock.pass(100);
  expect(check(w, SHARED_CHECK).text).toBe("0");
  const [client, server] = [new TextEnd(), new TextEnd()];
  w.serve((stream) => server.attach(stream));
  return { w, client, server };
}

test("a check that needs an open session uses only one with traffic of its own identity", () => {
  const w = streamWorld(1);
  const replies = [check(w, SHARED_CHECK).text];
  check(w, CHECK);
  replies.push(check(w, SHARED_CHECK).text);
  connectTcp(w);
  replies.push(check(w, { ...SHARED_CHECK, as: "spiffe://mesh/other" }).text);
  replies.push(check(w, SHARED_CHECK).text);
  expect([replies, w.dialled.length]).toEqual([["", "", "", "0"], 2]);
});

test("a TCP stream that follows a check sends its `open` and its first bytes in one write", () => {
  const { w, client, server } = checkedWorld();
  let writes = 0;
  w.fabric.faultAt = (stream, step) => {
    if (step === "write" && stream === w.dialled[0]) writes++;
    return undefined;
  };
  w.client.dial(TCP, client);
  w.clock.after(0, () => client.send("GET")); // the next loop iteration
  w.clock.pass(100);
  expect([server.text, writes]).toEqual(["GET", 1]);
});

test("a server can speak first on such a stream", () => {
  const { w, client } = checkedWorld();
  w.serve((stream) => new TextEnd().attach(stream).send("220 ready"));
  w.client.dial(TCP, client);
  w.clock.pass(100);
  expect([client.text, client.closed]).toEqual(["220 ready", undefined]);
});

test.each([
  ["opens at once", 0, true, true],
  ["waits for `accept` if the check is old", 3, true, false],
  ["waits for `accept` if it can fail over", 0, false, false],
])("a TCP stream that follows a check %s", (_, delayMs, isOnlyEndpoint, isOpen) => {
  const { w, client } = checkedWorld();
  w.sessions[0]?.pause();
  if (delayMs > 0) w.clock.pass(delayMs);
  const stream = w.client.dial({ ...TCP, isOnlyEndpoint }, client);
  w.clock.pass(1_000);
  expect(stream.isOpen).toBe(isOpen);
});

test("a stream that opened without `accept` survives the loss of its `open` frame", () => {
  const { w, client, server } = checkedWorld();
  w.sessions[0]?.pause();
  w.client.dial(TCP, client);
  w.clock.pass(10);
  client.send("GET");
  w.clock.pass(10);
  w.dialled[0]?.handler.onClose(w.dialled[0], { is: "failed", code: "ECONNRESET" });
  w.clock.pass(1_000);
  expect([server.text, client.closed]).toEqual(["GET", undefined]);
  expect(server.stream?.agent?.isOnlyEndpoint).toBe(true);
});
