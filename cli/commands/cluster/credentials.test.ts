// Tests the wait for a service account's token. A script stands in for kubectl.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import type { Terminal } from "#cli/base/terminal.ts";
import { readCredentials } from "./credentials.ts";

const directory = mkdtempSync(`${tmpdir()}/kubectl-`);
const { PATH } = process.env;
beforeAll(() => {
  const script = `#!/bin/sh\n[ "$1" = config ] || cat "${directory}/secret"\n`;
  writeFileSync(`${directory}/kubectl`, script, { mode: 0o755 });
  process.env["PATH"] = `${directory}:${PATH}`;
});
afterAll(() => {
  process.env["PATH"] = PATH;
  rmSync(directory, { recursive: true });
});

/** kubectl prints `first`, and `later` after a pause. */
function read(first: string, later = first) {
  let nowMs = 0;
  writeFileSync(`${directory}/secret`, first);
  const sleep = async (ms: number) => {
    nowMs += ms;
    writeFileSync(`${directory}/secret`, later);
  };
  return readCredentials({ nowMs: () => nowMs, sleep } as Terminal, "prod", { kubeconfig: "file" });
}

test("only a missing Secret asks for the RBAC", async () => {
  expect(await read("")).toBe("no_account");
  await expect(read("ironmesh-prod ")).rejects.toThrow("exists, but has no token");
});

test("connect waits for the token controller", async () => {
  expect(await read("ironmesh-prod ", `ironmesh-prod ${btoa("abc")}`)).toMatchObject({
    token: "abc",
  });
});
