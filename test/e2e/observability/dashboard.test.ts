// The dashboard's data from real agents, and an undo through another config server over the same Consul.

import { afterAll, beforeAll, expect } from "bun:test";
import { readFileSync } from "node:fs";
import type {
  CertificatesPage,
  ChangePage,
  ChangesPage,
  HostsPage,
  RecordingPage,
} from "#agent/api/operator/page-views.ts";
import type { RecordingsPage, RefusalPage, RefusalsPage } from "#agent/api/session/recordings.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import {
  ON_CONSUL,
  SECOND_PORT,
  startConsul,
  startSecondServer,
} from "#test/e2e/support/two-servers.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("the dashboard's data");
const test = testIf(can);
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    agentArgs: ["--workers", "1"],
    serverArgs: ON_CONSUL,
    prepare: startConsul,
  });
  await startSecondServer(mesh);
});
afterAll(() => mesh?.down());

async function viewsAt(port: number) {
  const origin = `https://${ADDRESS.c}:${port}`;
  const curl = async (path: string, ...args: string[]): Promise<string> =>
    (
      await mesh.hosts.run("c", ["curl", "-sk", ...args, `${origin}/dashboard/${path}`], {
        uid: 0,
      })
    ).stdout;
  const token = readFileSync(`${mesh.stateOf("server")}/operator-token`, "utf8").trim();
  const head = await curl(
    "login",
    "-i",
    "-H",
    `origin: ${origin}`,
    "-d",
    JSON.stringify({ token }),
  );
  const [, cookie = ""] = /^set-cookie: ([^;]+)/im.exec(head) ?? [];
  return async <T>(path: string): Promise<T> =>
    JSON.parse(await curl(`views/${path}`, "-b", cookie));
}

test("real agents report their redirect, load and certificates to their own server", async () => {
  const view = await viewsAt(15_010);
  const { hosts } = await view<HostsPage>("hosts");
  const redirect = { mode: "declared", isApplied: true };
  const well = { session: "connected", problems: [], report: { redirect, threads: 1 } };
  expect(hosts).toMatchObject([well, well]);
  expect(hosts[0]?.report?.residentBytes).toBeGreaterThan(1e7);
  const { certificates } = await view<CertificatesPage>("certificates");
  const ofWorkloads = certificates.filter(({ kind }) => kind === "workload");
  expect(
    ofWorkloads.map(({ host, name, state }) => `${host} ${name.split("/").at(-1)} ${state}`).sort(),
  ).toEqual(["a client valid", "b backend valid"]);
});

test("a server without agents shows the other server's hosts, traffic, recordings and denials", async () => {
  const second = await viewsAt(SECOND_PORT);
  let last: HostsPage | undefined;
  await eventually(
    "the hosts' reports arrive",
    async () => {
      last = await second<HostsPage>("hosts");
      const { hosts, missing } = last;
      return missing.length === 0 && hosts.every(({ report }) => report?.redirect.isApplied);
    },
    30_000,
  ).catch((cause) => {
    throw new Error(`${cause}; the last response: ${JSON.stringify(last)}`);
  });
  await mesh.apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: closed-path }
spec: { action: DENY, rules: [{ to: [{ operation: { paths: [/closed] } }] }] }`);
  const recording = await eventually(
    "the denied request is recorded",
    async () => {
      await mesh.hosts.run("a", ["curl", "-s", "http://web/closed"], { uid: UID.client });
      const [first] = (await second<RecordingsPage>("../recordings")).recordings;
      const page = first && (await second<RecordingPage>(`../recording?id=${first.id}`));
      return page?.calls.some(({ path }) => path === "/closed") && page;
    },
    60_000,
  );
  expect(recording).toMatchObject({ missing: [], destination: "web.default" });
  const { rows, hostsResponded } = await second<RefusalsPage>("../refusals");
  expect([rows[0]?.call?.path, hostsResponded]).toEqual(["/closed", 2]);
  const refusal = await second<RefusalPage>(`../refusal?id=${rows[0]?.call?.id}`);
  expect(refusal.call).toMatchObject({ host: "b", path: "/closed" });
  const { hosts } = await second<HostsPage>("hosts");
  expect(hosts[0]?.calls?.outbound).toBeGreaterThan(0);
});

test("the undo command shown by one server works through the other, and requests pass again", async () => {
  const status = async (): Promise<string> =>
    (
      await mesh.hosts.run("a", ["curl", "-so/dev/null", "-w%{http_code}", "http://web/"], {
        uid: UID.client,
      })
    ).stdout;
  expect(await status()).toBe("200");
  await mesh.apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: mistake }
spec: { action: DENY, rules: [{}] }`);
  expect(await status()).toBe("403");
  const view = await viewsAt(SECOND_PORT);
  const { version } = await eventually(
    "the change is listed",
    async () => (await view<ChangesPage>("changes?text=mistake")).changes[0],
  );
  const { undo = "" } = await view<ChangePage>(`change?version=${version}`);
  await mesh.meshctl(...undo.split(" ").slice(1), "--wait", "--confirm", "weaker-security");
  expect(await status()).toBe("200");
});
