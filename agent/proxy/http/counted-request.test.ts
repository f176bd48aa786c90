import { expect, test } from "bun:test";
import type { VersionCount } from "#agent/resilience/rollout-guard.ts";
import { CountedRequest } from "./counted-request.ts";

test.each([
  [0, "refused"],
  [200, "good"],
  [404, "refused"],
  [503, "failed"],
])("a request whose client left at status %d counts as %s", (status, expected) => {
  const outcomes: string[] = [];
  const count = { sent() {}, responded() {}, ended: (one: string) => void outcomes.push(one) };
  const request = new CountedRequest();
  request.sent(count as unknown as VersionCount, 0);
  const [grpc, attempts] = [{ status: "", isFailed: false }, { wasRetried: false }];
  request.ended({ status, flags: "DC", details: "", grpc, attempts }, 1);
  expect(outcomes).toEqual([expected]);
});
