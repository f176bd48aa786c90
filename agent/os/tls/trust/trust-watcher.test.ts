// Tests which open connections a change of CA or CRL files resets (ADR 100). Real connections are in
// agent/thread/tests/gateway-clients.test.ts.
import { expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  reissuedCa,
  type TestCa,
  testCa,
  testIntermediate,
  testLeaf,
  testRevocations,
} from "#test/support/security/test-pki.ts";
import { CHAINS_PER_STEP_MAX, type Trust, TrustWatcher } from "./trust-watcher.ts";
import type { TrustTexts } from "./withdrawn-trust.ts";

// Both roots have the same name, as in a rotation of the key.
const [root, nextRoot] = [await testCa(), await testCa()];
const intermediate = await testIntermediate(root, 3_600_000);
const leafOf = async (ca: TestCa) => (await testLeaf(ca, ["a.example"])).certificates[0] ?? "";
const [ann, bob, cid, dan] = [
  await leafOf(root),
  await leafOf(root),
  await leafOf(intermediate),
  await leafOf(nextRoot),
];
const CHAINS = { ann: [ann], bob: [bob], cid: [cid, intermediate.pem], dan: [dan] };
const BOTH = `${root.pem}\n${nextRoot.pem}`;

function watching() {
  const clock = new VirtualClock();
  const watcher = new TrustWatcher(clock, SILENT_LOG);
  const files = { checks: 0, trust: undefined as unknown as Trust };
  const change = (texts: Partial<TrustTexts>): void => {
    const current = (): Trust => {
      files.checks++;
      return files.trust;
    };
    files.trust = { cas: BOTH, crls: "", ...texts, current };
  };
  change({});
  const failed: string[] = [];
  const open = (name: keyof typeof CHAINS, trust = files.trust) => {
    const stream = {
      isGone: false,
      peerAddress: name,
      peerChain: CHAINS[name].map((pem) => new X509Certificate(pem).raw),
      fail: () => void failed.push(name),
    };
    watcher.watch(stream, trust);
    return stream;
  };
  return { clock, files, change, open, failed };
}

test.each<[string, Partial<TrustTexts>, string[]]>([
  ["an added CA", { cas: `${BOTH}\n${(await testCa("third")).pem}` }, []],
  ["a reissued CA", { cas: `${(await reissuedCa(root)).pem}\n${nextRoot.pem}` }, []],
  ["a removed CA", { cas: nextRoot.pem }, ["ann", "bob", "cid"]],
  ["no CA", { cas: "" }, ["ann", "bob", "cid", "dan"]],
  ["an empty CRL", { crls: await testRevocations(root, []) }, []],
  ["a revoked leaf", { crls: await testRevocations(root, [bob]) }, ["bob"]],
  ["a revoked intermediate", { crls: await testRevocations(root, [intermediate.pem]) }, ["cid"]],
  ["the same serial of another issuer", { crls: await testRevocations(intermediate, [bob]) }, []],
  [
    "a second CRL in the file",
    { crls: `${await testRevocations(root, [])}\n${await testRevocations(intermediate, [cid])}` },
    ["cid"],
  ],
  ["a malformed CRL", { crls: "-----BEGIN X509 CRL-----\nMAU=\n" }, ["ann", "bob", "cid", "dan"]],
])("%s resets only the affected peers", (_, texts, expected) => {
  const { clock, change, open, failed } = watching();
  for (const name of ["ann", "bob", "cid", "dan"] as const) open(name);
  clock.pass(5_000);
  change(texts);
  clock.pass(5_000);
  expect(failed.toSorted()).toEqual(expected);
});

test("a connection that survived one change is checked at the next", async () => {
  const { clock, change, open, failed } = watching();
  open("ann");
  for (const revoked of [[bob], [bob, ann]]) {
    change({ crls: await testRevocations(root, revoked) });
    clock.pass(1_000);
  }
  expect(failed).toEqual(["ann"]);
});

test("a handshake that began before the change is checked too", () => {
  const { clock, files, change, open, failed } = watching();
  const before = files.trust;
  change({ cas: nextRoot.pem });
  open("dan");
  clock.pass(3_000);
  open("ann", before);
  clock.pass(1_000);
  expect(failed).toEqual(["ann"]);
});

test("many connections are checked in steps", () => {
  const steps: (() => void)[] = [];
  const after = (_: number, step: () => void) => {
    steps.push(step);
    return { cancel() {} };
  };
  const watcher = new TrustWatcher({ after }, SILENT_LOG);
  const trust: Trust = { cas: BOTH, crls: "", current: () => ({ ...trust, cas: "" }) };
  const peerChain = [new X509Certificate(ann).raw];
  let failed = 0;
  for (let i = 0; i <= CHAINS_PER_STEP_MAX; i++)
    watcher.watch({ isGone: false, peerAddress: "", peerChain, fail: () => failed++ }, trust);
  steps.shift()?.();
  expect(failed).toBe(CHAINS_PER_STEP_MAX);
  steps.shift()?.();
  expect([failed, steps.length]).toEqual([CHAINS_PER_STEP_MAX + 1, 0]);
});

test("the files are checked only while a connection is open", () => {
  const { clock, files, open } = watching();
  const stream = open("ann");
  clock.pass(2_000);
  stream.isGone = true;
  clock.pass(60_000);
  expect(files.checks).toBe(2);
});
