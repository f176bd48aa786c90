// Tests storing gateway secrets and ACME challenges that the server sends.

import { afterAll, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { parseServerMessage } from "#agent/control/session/server-messages.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { readChallenge } from "#agent/os/tls/challenge-files.ts";
import { readCredentialFile, useUnstoredFiles } from "#agent/os/tls/credential-files.ts";
import { blockDirectory, stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  GatewaySecrets,
  GIVEN_CHALLENGES,
  GIVEN_CREDENTIALS,
  REMOVAL_DELAY_MS,
  readOrderedCredentials,
  storedChallengePaths,
  watchUnstoredSecrets,
} from "./gateway-secrets.ts";

const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-given-"));
const directory = join(stateDir, GIVEN_CREDENTIALS);
afterAll(() => rmSync(stateDir, { recursive: true }));

let clock: VirtualClock;
let files: StateFiles;
let secrets: GatewaySecrets;
beforeEach(() => {
  rmSync(directory, { recursive: true, force: true });
  clock = new VirtualClock();
  files = stateFilesIn(stateDir);
  watchUnstoredSecrets(files, useUnstoredFiles);
  secrets = new GatewaySecrets({ files, timers: clock, log: SILENT_LOG });
});

const receive = (
  credentials: Parameters<GatewaySecrets["receive"]>[0]["credentials"],
  isLast = true,
) =>
  secrets
    .receive({ type: "credentials", credentials, challenges: [], isLast })
    .then(() => files.flush());
const read = (path: string): string => readFileSync(join(directory, path), "utf8");

test("each secret is stored in a directory with private files, and an update replaces them", async () => {
  await receive([{ name: "shop", pair: "one", authorities: "above" }]);
  expect([read("shop/tls.pem"), read("shop/ca.crt")]).toEqual(["one", "above"]);
  expect(statSync(join(directory, "shop/tls.pem")).mode & 0o777).toBe(0o600);
  await receive([{ name: "shop", pair: "two" }]);
  expect(readdirSync(join(directory, "shop"))).toEqual(["tls.pem"]);
  expect(read("shop/tls.pem")).toBe("two");
});

test("a secret that cannot be stored is used at once, and stored later", async () => {
  const unblock = blockDirectory(directory);
  await receive([{ name: "shop", pair: "renewed" }]);
  expect(readCredentialFile(join(directory, "shop/tls.pem"))).toBe("renewed");
  unblock();
  await files.flush();
  expect(read("shop/tls.pem")).toBe("renewed");
  rmSync(directory, { recursive: true });
  expect(() => readCredentialFile(join(directory, "shop/tls.pem"))).toThrow("ENOENT");
});

test("an unused secret is kept for open connections, then removed", async () => {
  await receive([{ name: "old", pair: "x" }], false);
  await receive([{ name: "new", pair: "y" }]);
  expect(readdirSync(directory).sort()).toEqual(["new", "old"]);
  await receive([{ name: "new", pair: "y" }]);
  clock.pass(REMOVAL_DELAY_MS - 1);
  expect(existsSync(join(directory, "old"))).toBe(true);
  clock.pass(1);
  while (existsSync(join(directory, "old"))) await new Promise((resolve) => setImmediate(resolve));
  expect(readdirSync(directory)).toEqual(["new"]);
});

test("ACME challenge responses are stored as files and removed when no longer needed", async () => {
  const challenges = [{ token: "a-token_of-base64url", keyAuthorization: "yes" }];
  await secrets.receive({ type: "credentials", credentials: [], challenges, isLast: true });
  const responseTo = (token: string) => readChallenge(join(stateDir, GIVEN_CHALLENGES), token);
  expect(responseTo("a-token_of-base64url")).toBe("yes");
  expect(
    ["another-token-of-them", "../given-challenges/a-token_of-base64url", ""].map(responseTo),
  ).toEqual([undefined, undefined, undefined]);
  await files.flush();
  expect(await storedChallengePaths(stateFilesIn(stateDir))).toEqual([
    join(stateDir, GIVEN_CHALLENGES, "a-token_of-base64url"),
  ]);
  await receive([]);
  expect(await storedChallengePaths(files)).toEqual([]);
  expect(responseTo("a-token_of-base64url")).toBeUndefined();
});

test("invalid secret names and path traversal are rejected by the parser", () => {
  const parse = (name: unknown) =>
    parseServerMessage(
      JSON.stringify({ type: "credentials", credentials: [{ name }], challenges: [] }),
    ).ok;
  expect(["shop", "a.b-c"].map(parse)).toEqual([true, true]);
  expect(["..", "../x", "a/b", "", "A", ".x", 1, undefined].some(parse)).toBe(false);
});

test("the list of ACME orders outlasts a restart", async () => {
  await receive([
    { name: "new", isOrdered: true },
    { name: "shop", pair: "x" },
  ]);
  expect([...readOrderedCredentials(stateFilesIn(stateDir))]).toEqual(["new"]);
  await receive([]);
  expect([...readOrderedCredentials(stateFilesIn(stateDir))]).toEqual([]);
});
