// Tests reloading certificate files while operators or the config server replace them. Each
// handshake must get a matching certificate and key.
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { TlsFiles } from "./tls-files.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-tls-files-"));
afterAll(() => rmSync(directory, { recursive: true }));

const settings: TlsSettings = {
  credentials: [{ name: "shop" }],
  minVersion: "TLSv1.2",
  maxVersion: "TLSv1.3",
  alpn: [],
};
const ca = await testCa();
const leaf = () => testLeaf(ca, ["shop.example.com"]);

/** Runs the steps a second apart, and returns the TLS context after each. */
function contextsAfter(...steps: readonly (() => void)[]): unknown[] {
  return contextsFor(settings, ...steps);
}
function contextsFor(wanted: TlsSettings, ...steps: readonly (() => void)[]): unknown[] {
  let nowMs = 0;
  const files = new TlsFiles({ nowMs: () => nowMs } as Loop, SILENT_LOG, [directory]);
  return steps.map((step) => {
    step();
    nowMs += 1_000;
    return files.serverContextOf(wanted);
  });
}
let writtenSeconds = 0;
/**
 * Sets distinct modification times. Deno reports whole milliseconds, so two writes of a test could
 * have the same time.
 */
const write = (file: string, text: string) => (): void => {
  mkdirSync(join(directory, "shop"), { recursive: true });
  writeFileSync(join(directory, "shop", file), text);
  utimesSync(join(directory, "shop", file), ++writtenSeconds, writtenSeconds);
};

test("a file with its chain in reverse order is usable", async () => {
  const { certificates, keyPem } = await leaf();
  const [, context, gone] = contextsAfter(
    write("tls.crt", [ca.pem, ...certificates, ...certificates].join("\n")),
    write("tls.key", keyPem),
    () => rmSync(join(directory, "shop"), { recursive: true }),
  );
  expect([context === undefined, gone]).toEqual([false, undefined]);
});

test("the previous pair is served while the certificate is replaced but its key is not yet", async () => {
  const [before, after] = [await leaf(), await leaf()];
  const [none, first, half, second, gone] = contextsAfter(
    write("tls.crt", before.certificates.join("")),
    write("tls.key", before.keyPem),
    write("tls.crt", after.certificates.join("")),
    write("tls.key", after.keyPem),
    () => rmSync(join(directory, "shop", "tls.key")),
  );
  expect(none).toBeUndefined();
  expect(first).toBeDefined();
  expect(half).toBe(first);
  expect(second).not.toBe(first);
  expect(gone).toBeUndefined();
  rmSync(join(directory, "shop"), { recursive: true });
});

test("key and chain may be one file", async () => {
  const { keyPem, certificates } = await leaf();
  const [context] = contextsAfter(write("tls.pem", keyPem + certificates.join("")));
  expect(context).toBeDefined();
});

test("an empty CA file admits no client, and a half-written one keeps the previous context", async () => {
  const { keyPem, certificates } = await leaf();
  write("tls.pem", keyPem + certificates.join(""))();
  const clients = { isRequired: true, trustedCas: { name: "shop" } } as const;
  const [empty, whole, truncated, noPair] = contextsFor(
    { ...settings, clients },
    write("ca.crt", ""),
    write("ca.crt", ca.pem),
    write("ca.crt", ""),
    write("tls.pem", ""),
  );
  expect(empty).toBeUndefined();
  expect(whole).toBeDefined();
  expect(truncated).toBe(whole);
  expect(noPair).toBe(whole);
});

test("a client context needs the CA, certificate and key of its credential", async () => {
  const { keyPem, certificates } = await leaf();
  let nowMs = 0;
  const files = new TlsFiles({ nowMs: () => nowMs } as Loop, SILENT_LOG, [directory]);
  const contexts = (): boolean[] => {
    nowMs += 1_000;
    const all = [{ caCredential: "shop" }, { caCredential: "shop", credential: "shop" }];
    return all.map((one) => files.contextOf(one) !== undefined);
  };
  expect(contexts()).toEqual([false, false]);
  write("ca.crt", ca.pem)();
  expect(contexts()).toEqual([true, false]);
  write("tls.crt", certificates.join(""))();
  write("tls.key", keyPem)();
  expect(contexts()).toEqual([true, true]);
  rmSync(join(directory, "shop"), { recursive: true });
});

test("an inspection agrees with handshakes if one of two credentials is missing", async () => {
  const { keyPem, certificates } = await leaf();
  write("tls.pem", keyPem + certificates.join(""))();
  const files = new TlsFiles({ nowMs: () => 0 } as Loop, SILENT_LOG, [directory]);
  const both = { ...settings, credentials: [{ name: "absent" }, { name: "shop" }] };
  expect(files.inspect(both)).toMatchObject({
    is: "missing",
    certificates: [{ names: ["shop.example.com"] }],
  });
  expect(files.serverContextOf(both, "shop.example.com")).toBeDefined();
  const clients = { isRequired: true, trustedCas: { name: "absent" } };
  expect(files.inspect({ ...both, clients }).certificates).toEqual([]);
  rmSync(join(directory, "shop"), { recursive: true });
});
