// Tests how `meshctl adopt --apply` handles service accounts that other hosts already use.

import { expect, test } from "bun:test";
import type { Terminal } from "#cli/base/terminal.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { typedRoutes } from "#cli/client/typed-routes.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { applySteps } from "./apply.ts";

const yaml = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: vault }
spec: { hosts: [new], serviceAccount: vault, process: { user: vault } }`;

test("--yes grants an account that another host holds only if the operator names it", async () => {
  const responses: Record<string, () => Promise<object>> = {
    "GET /v1/adoption/proposal": async () => ({
      workloads: [{ account: "vault" }, { account: "other" }],
      separated: [],
      observed: [],
      yaml,
    }),
    "GET /v1/resources": async () => ({ resources: [] }),
    "GET /v1/status": async () => ({ hosts: [{ name: "new", isConnected: true }] }),
    "GET /v1/grants": async () => ({
      hosts: [{ host: "old", serviceAccounts: ["default/vault"] }],
    }),
    "GET /v1/adoption/steps": async () => ({ steps: [] }),
    "POST /v1/adoption/steps": () => Promise.reject(new Error("the step begins")),
  };
  const client = typedRoutes(async (method, path) =>
    responses[`${method} ${path.split("?")[0]}`]?.(),
  ) as ServerClient;
  const errorLines: string[] = [];
  const terminal = {
    out() {},
    nowMs: () => 0,
    err: (line: string) => errorLines.push(line),
  } as unknown as Terminal;
  const apply = (...sharedAccounts: readonly string[]) =>
    applySteps(client, terminal, {
      files: [],
      waveSize: 50,
      isDryRun: false,
      isApproved: true,
      sharedAccounts,
      withinMs: 60_000,
      watchMs: 1_000,
      ignoresTraffic: false,
    });
  await expect(apply("valut")).rejects.toThrow("has no user or container valut");
  await expect(apply("other")).rejects.toThrow("--yes does not grant accounts");
  expect(errorLines).toEqual([
    "warning: new would get the account default/vault, which is used by host old",
  ]);
  await expect(apply("vault")).rejects.toThrow("the step begins");
});

test("--share-accounts is rejected where it would have no effect", async () => {
  for (const more of [
    ["-f", "mesh.yaml"],
    ["--yes", "-f", "mesh.yaml"],
  ]) {
    const { err } = await meshctl(["adopt", "--apply", "--share-accounts", "vault", ...more]);
    expect(err).toContain("--share-accounts has no effect");
  }
});

test("an option before `adopt abort` is rejected, so that it cannot reach another mesh", async () => {
  const { exitCode, err } = await meshctl(["adopt", "--context", "test", "abort"]);
  expect([exitCode, err]).toEqual([2, expect.stringContaining("write the options after `abort`")]);
});
