// `npm run bench:replay [POLICIES.yaml]`: measures the cost of recording a request, a dry run over
// 100,000 distinct calls, and the share of unknown outcomes.
import { readFileSync } from "node:fs";
import { Agent } from "node:https";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { CallRecorder } from "#agent/observe/calls/call-recorder.ts";
import { nanosOf } from "#test/bench/micro/cost-proxy.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import {
  from,
  getting,
  headOf,
  istio,
  RECORDING_HELLO,
  recordOf,
} from "#test/support/replay/records.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { admitting, app } from "#test/support/server/resource-repository.ts";
import { unknownShare } from "./unknown-share.ts";

const range = (length: number): number[] => [...Array(length).keys()];

function recordingCost(): void {
  for (const path of ["/N", "/api/v1/orders/3f2b8c1e-9d4a-4f6b-8a2c-5e7d9b1c3aN/items"]) {
    const recorder = new CallRecorder(new VirtualClock());
    const group = recorder.group(from("shop"));
    const heads = range(100).map((i) => headOf(path.replace("N", `${i}`)));
    const run = (): void => {
      for (let i = 0; i < 5_000; i++) for (const head of heads) recorder.addRequest(group, head);
    };
    console.log(`recording ${path}: ${nanosOf(run, 500_000)} ns a request`);
  }
}

/** A real server, and 25 sessions with 2,000 inbound and 2,000 outbound calls each, in one process. */
async function dryRun(): Promise<void> {
  const mesh = await ReportingMesh.start();
  const hosts = range(25).map((i) => `host-${i}`);
  for (const [h, host] of hosts.entries()) {
    await mesh.joinAs(host, `10.0.0.${h + 1}`, RECORDING_HELLO, "hello");
    const paths = (g: number) => range(100).map((i) => `/area${i % 20}/h${h}/g${g}/p${i}/{id}`);
    const inbound = range(20).map((g) => getting(from(`client-${g}`), ...paths(g)));
    const outbound = getting(
      from("hello", { side: "outbound", port: 80 }),
      ...range(20).flatMap(paths),
    );
    mesh.callRecords.set(host, recordOf(...inbound, outbound));
  }
  const documentsOf = (count: number) => [
    istio("security", "AuthorizationPolicy", {
      rules: range(count).map((i) => ({
        ...admitting(`client-${i}`).rules[0],
        to: [{ operation: { methods: ["GET"], paths: ["/health", "/area1*", "/area2/*"] } }],
      })),
    }),
    istio("networking", "VirtualService", {
      hosts: ["hello"],
      http: range(count).map((i) => ({
        match: [{ uri: { prefix: `/area${i}/` } }],
        route: [{ destination: { host: "hello" } }],
      })),
    }),
  ];
  const hello = app("hello");
  await mesh.apply([{ ...hello, spec: { ...hello.spec, hosts } }, ...documentsOf(20)]);
  const as = { operator: mesh.operatorToken, agent: new Agent({ keepAlive: true }) };
  for (const _ of range(3)) {
    const [startMs, startCpu] = [performance.now(), process.cpuUsage()];
    let [tookMs, slowestMs] = [0, 0];
    const response = mesh
      .request<ApplyResponse>("POST", "/v1/apply?dryRun=1", { documents: documentsOf(15) })
      .finally(() => {
        tookMs = performance.now() - startMs;
      });
    while (tookMs === 0) {
      const dueMs = performance.now() + 20;
      await Bun.sleep(20);
      await apiRequest(mesh.registry, "GET", "/healthz/ready", undefined, as);
      slowestMs = Math.max(slowestMs, performance.now() - dueMs);
    }
    const { user, system } = process.cpuUsage(startCpu);
    const { replayed, effects } = (await response).body.prediction ?? {};
    console.log(
      `dry run: ${replayed} calls and ${effects?.length} effects in ${tookMs.toFixed(0)} ms, ${Math.round((user + system) / 1_000)} ms of CPU; slowest other request: ${slowestMs.toFixed(0)} ms`,
    );
  }
  as.agent.destroy();
  await mesh.close();
}

recordingCost();
await dryRun();
await unknownShare(
  readFileSync(process.argv[2] ?? "test/documents/authorizationpolicy.yaml", "utf8"),
);
