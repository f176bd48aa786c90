// Pins the key exchange that docs/security.md states, by reading each ServerHello on the wire.
// Ironmesh sets no list of groups, so an upgrade of the runtime could change it.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type Flow, flowsOf, tlsGroupChosen } from "#test/demo/capture.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { canRun } from "#test/support/hosts/hosts.ts";

/** From IANA's registry "TLS Supported Groups". */
const GROUPS = { X25519: 0x001d, X25519MLKEM768: 0x11ec };
/** Deno prefers X25519, and ignores `ecdhCurve`. test/deno/mesh-suite.ts sets the variable. */
const EXPECTED = process.env["IRONMESH_TEST_RUNTIME"] === "deno" ? "X25519" : "X25519MLKEM768";

const can = await canRun("key exchange");
let mesh: Mesh;
let flows: readonly Flow[];

beforeAll(async () => {
  if (!can) return;
  let capture: WireCapture | undefined;
  mesh = await Mesh.up({
    prepare: async (hosts) => {
      // In its buffered mode, tcpdump omits the packets of its last second.
      capture = await WireCapture.start(hosts, ["--immediate-mode", "tcp port 15008 or 15010"]);
    },
  });
  await mesh.apply(RESOURCES); // waits until host a has the endpoint on b
  expect((await mesh.curl("http://web/")).code).toBe("200");
  flows = flowsOf(Buffer.from((await capture?.stop()) ?? "", "latin1"));
});
afterAll(() => mesh?.down());

test.skipIf(!can).each([
  ["two agents", 15_008],
  ["a host and the config server", 15_010],
])(`%s agree on ${EXPECTED} in every handshake on port %i`, (_peers, port) => {
  const replies = flows.filter(
    ({ from, payload }) => from.endsWith(`:${port}`) && payload.length > 0,
  );
  const groups = new Set(replies.map(({ payload }) => tlsGroupChosen(payload)));
  expect([...groups]).toStrictEqual([GROUPS[EXPECTED]]);
});
