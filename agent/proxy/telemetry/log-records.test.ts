// Tests the OTLP log record of a request that passed a real data plane.
import { expect, test } from "bun:test";
import { renderCall } from "#agent/contracts/logs/log-line.ts";
import type { LogCollector } from "#agent/policy/telemetry.ts";
import { sampling, TracedMesh } from "#test/support/telemetry/traced-mesh.ts";
import { logExports } from "./log-records.ts";
import type { OtlpExporter } from "./otlp-exporter.ts";

test("the log record of a sampled request ends with the id of its trace", () => {
  const mesh = new TracedMesh(sampling(100));
  const { plane } = mesh.client;
  let record = "";
  const add = (bytes: Uint8Array, _count: number, length: number): void => {
    record = Buffer.from(bytes).toString("hex", 0, length);
  };
  const open = logExports(plane, { queue: () => ({ add }) } as unknown as OtlpExporter);
  const host = { outboundPort: undefined, identity: plane.view?.snapshot.host.identity ?? "" };
  const ended = open({} as LogCollector, { body: renderCall, attributes: undefined }, host);
  plane.deps.accessLog.listener = { isActive: true, ended };
  mesh.request();
  expect(record).toEndWith(`4a10${mesh.take().client?.traceId}`); // field 9, of 16 bytes
});
