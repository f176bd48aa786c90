// Tests the eviction of a BoundedMap, with TLS sessions as its values.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type TestCa, type TestLeaf, testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { BoundedMap } from "./bounded-map.ts";

test("the least recently stored session is evicted for a new one", () => {
  const sessions = new BoundedMap(256);
  const session = (n: number) => Uint8Array.from([n & 255]);
  for (let i = 0; i < 256; i++) sessions.set(`k${i}`, session(i));
  sessions.set("k0", session(7));
  sessions.set("new", session(1));
  expect(sessions.get("k1")).toBeUndefined();
  expect(sessions.get("k0")).toEqual(session(7));
  expect(sessions.get("new")).toEqual(session(1));
  sessions.delete("new");
  expect(sessions.get("new")).toBeUndefined();
  sessions.clear();
  expect(sessions.get("k0")).toBeUndefined();
});

test("a cache of size 0 stores nothing", () => {
  const sessions = new BoundedMap(0);
  sessions.set("k", Uint8Array.of(1));
  expect(sessions.get("k")).toBeUndefined();
});

test("getOrInsert and getOrInsertComputed keep a present value, and respect the limit", () => {
  const map = new BoundedMap<string, number>(2);
  expect(map.getOrInsert("a", 1)).toBe(1);
  expect(map.getOrInsertComputed("a", () => 9)).toBe(1);
  map.getOrInsertComputed("b", () => 2);
  map.getOrInsert("c", 3);
  map.getOrInsertComputed("d", () => 4);
  expect([...map.keys()]).toEqual(["c", "d"]);
});

/** The runtime's verification result at the end of a handshake. */
interface Verdict {
  readonly code: string | undefined;
  readonly isResumed: boolean;
  readonly names: string | undefined;
}
interface Socket {
  isSessionReused(): boolean;
  setSession(session: Uint8Array): void;
  getPeerX509Certificate(): { subjectAltName?: string } | undefined;
  write(text: string): number;
  end(): void;
}

let root: TestCa;
let server: { readonly port: number; stop(closes: boolean): void };
const verdicts: Verdict[] = [];

beforeAll(async () => {
  root = await testCa();
  const own = await testLeaf(root, ["spiffe://test.mesh/server"]);
  const socket = {
    handshake: (one: Socket, _done: boolean, error: { code: string } | null) => {
      const names = one.getPeerX509Certificate()?.subjectAltName;
      verdicts.push({ code: error?.code, isResumed: one.isSessionReused(), names });
    },
    data: (one: Socket) => void one.write("seen"),
  };
  const tls = {
    ...keysOf(own),
    ca: root.pem,
    requestCert: true,
    rejectUnauthorized: false,
    minVersion: 0x0304,
  };
  const options = { hostname: "127.0.0.1", port: 0, socket, tls };
  server = Bun.listen(
    options as unknown as Parameters<typeof Bun.listen>[0],
  ) as unknown as typeof server;
});
afterAll(() => server.stop(true));

const keysOf = ({ keyPem, certificates }: TestLeaf) => ({
  key: keyPem,
  cert: certificates.join("\n"),
});

/** Connects, sends a short message, and returns the session that the server issued. */
function visit(leaf: TestLeaf, session?: Uint8Array): Promise<Uint8Array | undefined> {
  return new Promise((resolve) => {
    let given: Uint8Array | undefined;
    const socket = {
      open: (one: Socket) => {
        if (session !== undefined) one.setSession(session);
      },
      session: (_one: Socket, next: Uint8Array) => {
        given = next;
      },
      handshake: (one: Socket) => void one.write("hello"),
      data: (one: Socket) => one.end(),
      close: () => resolve(given),
    };
    const tls = { ...keysOf(leaf), rejectUnauthorized: false };
    const options = { hostname: "127.0.0.1", port: server.port, socket, tls };
    Bun.connect(options as unknown as Parameters<typeof Bun.connect>[0]);
  });
}

test("the runtime gives a resumed session the verification result of its original certificate", async () => {
  const A = "spiffe://test.mesh/a";
  const other = await testCa("other");
  for (const [leaf, code] of [
    [await testLeaf(root, [A]), undefined],
    [await testLeaf(other, [A]), "UNABLE_TO_VERIFY_LEAF_SIGNATURE"],
    [await testLeaf(root, [A], -60_000), "CERT_HAS_EXPIRED"],
  ] as const) {
    verdicts.length = 0;
    await visit(leaf, await visit(leaf));
    const names = `URI:${A}`;
    expect(verdicts).toEqual([
      { code, isResumed: false, names },
      { code, isResumed: true, names },
    ]);
  }
});

test("a resumed session has the identity that created it, regardless of the client's current certificate", async () => {
  const maker = await testLeaf(root, ["spiffe://test.mesh/a"]);
  const bearer = await testLeaf(await testCa("other"), ["spiffe://test.mesh/b"]);
  verdicts.length = 0;
  await visit(bearer, await visit(maker));
  expect(verdicts[1]).toEqual({
    code: undefined,
    isResumed: true,
    names: "URI:spiffe://test.mesh/a",
  });
});
