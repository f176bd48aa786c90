import { expect, test } from "bun:test";
import type { PredictedEffect } from "#agent/api/operator/prediction.ts";
import { predictionLines } from "./prediction-text.ts";

const refused = (name: string, workload: string, port: number): PredictedEffect => ({
  kind: "refused",
  reporter: "destination",
  caller: "spiffe://mesh.local/ns/default/sa/shop",
  service: `${name}.default.mesh`,
  workload: `default/${workload}`,
  port,
  share: 1,
  perSecond: 12,
  count: 99,
  idleMs: 0,
  reason: "",
  requests: [],
});

test("a prediction names workloads and ports only where its lines would otherwise be alike", () => {
  const effects = [
    refused("hello", "hello", 80),
    refused("reviews", "v1", 80),
    refused("reviews", "v2", 80),
    refused("reviews", "v2", 81),
  ];
  expect(predictionLines({ effects, replayed: 4, gaps: [], changed: [], omitted: 0 })).toEqual([
    "refuses shop -> hello, 12 a second",
    "refuses shop -> reviews at v1, 12 a second",
    "refuses shop -> reviews:80 at v2, 12 a second",
    "refuses shop -> reviews:81 at v2, 12 a second",
  ]);
});
